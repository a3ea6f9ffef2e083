"""`pulsar zookeeper-shell`: runs one `ls`, `get` or `create`, with which deployments prepare ZooKeeper.

Source: ZooKeeper's ZooKeeperMain.
"""

import argparse
import asyncio
import os
import sys
from collections.abc import Sequence

from bkctl.client.factory import configure_process, new_tree
from bkctl.config.security import read_client_conf
from bkctl.errors import BadInputError, ConflictError, NodeExistsError, NoNodeError, NotFoundError
from bkctl.formats import service_uri
from bkctl.metadata.api import MetadataTree
from bkctl.runtime.text import escape_lines


def zookeeper_shell(arguments: Sequence[str]) -> int:
    """Run the command of the command line, and print its result. Raises BkctlError."""
    parser = argparse.ArgumentParser(prog="pulsar zookeeper-shell", description="Run one ZooKeeper command.")
    parser.add_argument("-server", default="localhost:2181", metavar="HOST:PORT,...[/CHROOT]")
    parser.add_argument("-r", action="store_true", help="Has no effect: the server must have a quorum.")
    parser.add_argument("command", choices=("ls", "get", "create"))
    parser.add_argument("path")
    parser.add_argument("data", nargs="?", default="", help="The data of a new node.")
    options = parser.parse_args(arguments)
    if options.data and options.command != "create":
        parser.error(f"{options.command} accepts only a path")
    if not options.path.startswith("/"):
        raise BadInputError(f"the path '{options.path}' must start with /")
    configure_process(read_client_conf(os.devnull))  # as in Java, only system properties apply
    tree = new_tree(service_uri.parse(f"metadata-store:zk:{options.server}"))
    output = asyncio.run(run_command(tree, options.command, options.path, os.fsencode(options.data)))
    print(escape_lines(output) if sys.stdout.isatty() else output)
    return 0


async def run_command(tree: MetadataTree, command: str, path: str, data: bytes) -> str:
    """Open `tree`, run one command, close the tree, and return the output of ZooKeeper's shell."""
    try:
        await tree.open()
        if command == "create":
            return f"Created {await tree.create(path, data)}"
        if command == "get":
            return (await tree.get(path)).data.decode(errors="replace")
        names, _ = await tree.children(path)
        return f"[{', '.join(sorted(names))}]"
    except NoNodeError:
        raise NotFoundError(f"Node does not exist: {path}") from None
    except NodeExistsError:
        raise ConflictError(f"Node already exists: {path}") from None
    finally:
        await tree.close()
