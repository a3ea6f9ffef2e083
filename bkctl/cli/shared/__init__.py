"""Options, prompts and rows that several command groups use, because groups may not import each other."""
