"""Every command has exactly one record in tests/commands, with the facts that its traits require."""

import json
from pathlib import Path

import click

from bkctl.cli.traits import traits_of
from tests.commands import CHANGES, EXAMPLES, GROUPS
from tests.commands.record import Change, MetadataChange, OtherChange, Rows, TestedIn, Trips, WithoutBookies
from tests.unit.cli.declared_traits import NODES

_ROOT = Path(__file__).parents[3]
_SHAPES = "tests/golden/data/command_shapes.json"
_MEASURE = "add Trips(0), and measure them with: python -m tests.sim.distance"
_ADVICE = """
A command's record stands in its group's file in tests/commands, where record.py explains the facts. A command
that lists something, and one that changes the metadata, look like this:

    Command("rack show", Trips(10), MetadataOnly(), Rows("bookie_id rack")),
    Command("rack delete", Example("bookie-1 --yes"), Trips(17, "{bookies} --yes"), MetadataOnly(),
            MetadataChange("a b --yes", ASKS, ALL, over=3, failing=["c --yes"])),
"""


def _faults(record, traits):
    """Yield each difference between a record and the traits of its command."""
    change = CHANGES.get(record.name)
    if len(record.all(Change)) != traits.changes:
        yield "needs one Change if it has the trait `changes`, and otherwise none"
    if bool(record.all(Trips) or record.is_exempt(Trips)) != traits.cluster:
        yield f"needs Trips exactly if it uses a cluster; {_MEASURE} '{record.name}'"
    if len(record.all(WithoutBookies)) > traits.cluster:
        yield "may have one NeedsBookies or MetadataOnly if it uses a cluster, and otherwise none"
    for fact in record.all(TestedIn | OtherChange):
        if not (_ROOT / fact.test).exists():
            yield f"names {fact.test}, which does not exist"
    if record.name.startswith("shell "):  # it runs the code of another command
        return
    is_list = traits.rows and not (traits.changes or traits.one_row)
    if is_list and not (record.all(Rows) or record.is_exempt(Rows)):
        yield "needs Rows, because it prints a list"
    if change and (change.failing is not None) != traits.is_operation:
        yield "needs `failing` arguments, or [], exactly if it has a dry run"
    is_listed = traits.prompts or (traits.changes and traits.applies("--read-only"))
    if is_listed != bool(record.all(MetadataChange | OtherChange) or (change and change.unlisted)):
        yield "needs a MetadataChange or an OtherChange exactly if it prompts or --read-only rejects it"


def test_every_command_has_one_complete_record_and_every_record_a_command():
    commands = {" ".join(node.path): node.command for node in NODES}
    commands = {name: command for name, command in commands.items() if not isinstance(command, click.Group)}
    faults = []
    for group in GROUPS:
        for record in group.RECORDS:
            command = commands.pop(record.name, None)
            found = _faults(record, traits_of(command)) if command else ["is no command, or has two records"]
            faults += [f"{Path(group.__file__).relative_to(_ROOT)}: '{record.name}' {each}" for each in found]
    faults += [f"'{name}' has no record" for name in commands]
    for name in EXAMPLES.keys() ^ json.loads((_ROOT / _SHAPES).read_text()).keys():
        faults.append(f"{_SHAPES} is stale for '{name}'; run: make generate")
    assert not faults, "\n".join([*faults, _ADVICE])
