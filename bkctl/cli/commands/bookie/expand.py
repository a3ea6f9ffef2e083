"""`bkctl bookie expand`: adds ledger and index directories to a stopped bookie."""

from bkctl.cli.confirm import confirm_change, note, require_changes_allowed
from bkctl.cli.description import emit_descriptions
from bkctl.cli.dry_run import precondition
from bkctl.cli.options import global_options, is_dry_run
from bkctl.cli.render import Column
from bkctl.cli.run_admin import run_on_store
from bkctl.cli.shared.bookie_options import BookieOptions
from bkctl.cli.traits import Traits
from bkctl.operations.bookies.control import resolve_own_bookie_id

EXPANSION_COLUMNS = [
    Column("bookie_id"),
    Column("state"),
    Column("added"),
    Column("ledger_directories"),
    Column("index_directories", wide=True),
    Column("backups", wide=True),
]


@Traits(
    changes=True,
    prompts=True,
    dry_run="Only show what would be done.",
    one_row=True,
    columns=lambda: EXPANSION_COLUMNS,
    mistaken_as=("disk add",),
)
def expand(local: BookieOptions) -> None:
    """Add directories to a stopped, empty bookie: `bkctl bookie expand -c FILE --dry-run`.

    First append the new directories to the lists in the configuration file. Then this command changes the
    bookie's cookie in all directories and in the metadata store; the old one stays as `VERSION.BACKUP-TIME`.
    After an interruption, run it again. It refuses (exit code 4) while the bookie runs.

    It also refuses almost every bookie that has ledgers, because a ledger's id and the number of directories
    determine its directory. It then prints the commands that move a directory to the new disk, or that run a
    second bookie there.
    """
    from bkctl.config.default_directories import require_directories
    from bkctl.operations.bookies.expand import plan_expansion
    from bkctl.operations.bookies.new_disk import describe_new_disk

    loaded = local.load()
    require_directories(loaded)
    identity = resolve_own_bookie_id(loaded)
    global_options().changes_metadata = not is_dry_run()
    plan = run_on_store(loaded.metadata_uri, lambda store: plan_expansion(store, identity, loaded))
    columns = {
        "bookie_id": identity,
        "added": list(plan.change.added),
        "ledger_directories": list(loaded.ledger_directories),
        "index_directories": list(loaded.index_directories) or None,
    }
    if plan.change.done:
        note("the bookie already has these directories")
        emit_descriptions(
            "BookieExpansion", [columns | {"state": "unchanged", "backups": []}], EXPANSION_COLUMNS
        )
        return

    def show_alternatives() -> None:
        for line in describe_new_disk(plan.stored.value, loaded, local.conf):
            note(line, despite_quiet=True)

    with plan.locked(show_alternatives):
        with precondition():
            require_changes_allowed()
        if is_dry_run():
            emit_descriptions(
                "BookieExpansion", [columns | {"state": "planned", "backups": []}], EXPANSION_COLUMNS
            )
            return
        confirm_change(f"changes the cookie of bookie {identity}, for {', '.join(plan.change.added)}")
        hint = "this cannot be reverted: the bookie keeps its new directories"
        backups = run_on_store(loaded.metadata_uri, plan.execute, rollback_hint=hint)
    emit_descriptions(
        "BookieExpansion", [columns | {"state": "expanded", "backups": backups}], EXPANSION_COLUMNS
    )
