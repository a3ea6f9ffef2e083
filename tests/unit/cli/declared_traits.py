"""All commands, and the traits of those outside `shell` by their words after `bkctl`."""

from bkctl.cli.command_tree import nodes
from bkctl.cli.traits import traits_of

NODES = tuple(nodes())  # shared, because building all commands takes a second
TRAITS = {" ".join(node.path): traits_of(node.command) for node in NODES if node.path[:1] != ("shell",)}
CHANGING = {name for name, traits in TRAITS.items() if traits.changes}
ON_CLUSTER = {" ".join(node.path) for node in NODES if traits_of(node.command).cluster}
PREVIEWED = {name for name, traits in TRAITS.items() if traits.is_operation}
