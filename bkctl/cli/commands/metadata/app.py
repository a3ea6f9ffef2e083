"""`bkctl metadata`: inspects, backs up and restores the metadata store."""

from bkctl.cli.app import CommandGroup

app = CommandGroup(
    "Inspect, back up and restore the metadata store.",
    {
        "Back up and restore": ("backup", "restore", "diff", "verify"),
        "Inspect": ("ls", "get", "tree", "stats"),
        "Migrate to Oxia": ("check-migration", "repair-migration"),
        "Rarely needed": ("export", "import", "replace-bookie", "format"),
    },
)
app.commands_of("bkctl.cli.commands.metadata.browse", "ls", "get", "tree", "stats")
app.commands_of("bkctl.cli.commands.metadata.backup", "backup")
app.commands_of("bkctl.cli.commands.metadata.restore", "restore")
app.commands_of("bkctl.cli.commands.metadata.check", "diff", "verify")
app.commands_of("bkctl.cli.commands.metadata.ledger_file", "export", "import")
app.commands_of("bkctl.cli.commands.metadata.replace_bookie", "replace-bookie")
app.commands_of("bkctl.cli.commands.metadata.migration", "check-migration", "repair-migration")
app.commands_of("bkctl.cli.commands.metadata.removal", "format")
