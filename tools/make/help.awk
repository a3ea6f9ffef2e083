# Prints the groups and targets of makefiles with their help, wrapped at 80 columns.
BEGIN { INDENT = 20; WIDTH = 80 }

/^##@ / {
    printf "%s%s\n", groups++ ? "\n" : "", substr($0, 5)
}

/^[a-z][a-z0-9-]*:.* ## / {
    line = sprintf("  %-" (INDENT - 2) "s", substr($0, 1, index($0, ":") - 1))
    count = split(substr($0, index($0, " ## ") + 4), words, " ")
    for (i = 1; i <= count; i++) {
        if (length(line " " words[i]) > WIDTH) {
            print line
            line = sprintf("%" INDENT "s", "")
        }
        line = line " " words[i]
    }
    print line
}
