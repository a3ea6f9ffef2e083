"""Creates the files of the standalone bookie, which forms a cluster of its own on this machine.

    DIR/bookie.conf          its settings, written once, so that the user may edit them
    DIR/metadata.db          the metadata store
    DIR/journal, ledgers     its data

DIR is `$XDG_DATA_HOME/bkctl/standalone`.
"""

import asyncio
import os
import re
from dataclasses import dataclass
from pathlib import Path

from bkctl.config import file as config_file
from bkctl.config.bookie import BookieSettings
from bkctl.errors import BadInputError, BookieExitCode, BookieStartError, MetadataStoreError
from bkctl.formats.small_files import LOST_AND_FOUND
from bkctl.runtime.files import create_private_directory, replace_file
from bkctl.runtime.paths import path_exists
from bkctl.runtime.user_directories import user_directory

BOOKIE_ID = "standalone"  # not HOST:PORT, so that it can restart on another port

_SHARED_DISK = "bkctl.sharedDisk"
_SYNTAX = re.compile(r"[,?#%\\\x00-\x1f]|\$\{")  # these have a meaning in a configuration file or in a URI


@dataclass(frozen=True, slots=True)
class Standalone:
    """The data directory of the standalone bookie."""

    directory: Path

    @classmethod
    def of_user(cls) -> "Standalone":
        """Return the standalone bookie of the user who runs this process. It need not exist yet."""
        return cls((user_directory("data") / "standalone").absolute())

    @property
    def conf(self) -> Path:
        return self.directory / "bookie.conf"

    @property
    def ledger_directory(self) -> Path:
        return self.directory / "ledgers"

    @property
    def metadata_uri(self) -> str:
        return f"sqlite://{self.directory / 'metadata.db'}"

    def write_conf(self) -> None:
        """Create the directory and the configuration file, unless they exist. Raises BadInputError."""
        advice = "set XDG_DATA_HOME to another directory"
        require_plain_path(self.directory, advice)
        settings = {
            "metadataServiceUri": self.metadata_uri,
            "journalDirectories": self.directory / "journal",
            "ledgerDirectories": self.ledger_directory,
            "bookieId": BOOKIE_ID,
            "advertisedAddress": "127.0.0.1",  # the bookie then listens only there
            "allowLoopback": "true",
            "bkctl.refuseStrangers": "true",
            _SHARED_DISK: "true",
        }
        try:
            create_private_directory(self.directory)
            if not path_exists(self.conf):
                lines = "".join(f"{key}={value}\n" for key, value in settings.items())
                replace_file(self.conf, f"# The settings of the standalone bookie.\n{lines}")
        except OSError as error:
            raise BadInputError(f"cannot create {self.conf}: {error.strerror}; {advice}") from error

    def missing_settings(self) -> list[str]:
        """Return the settings that the file of an earlier release lacks, as KEY=VALUE.

        They are not added to the file, because it belongs to the user. Raises BadInputError.
        """
        if _SHARED_DISK in config_file.read(self.conf).assignments:
            return []
        return [f"{_SHARED_DISK}=true"]

    def init_metadata(self, settings: BookieSettings) -> str:
        """Create the metadata store, unless it exists or the bookie has data that belongs to a lost one.

        Returns the instance id, or "" if the bookie has data, so that its cluster cannot be a new one.
        Raises BookieStartError.
        """
        from bkctl.client.factory import open_store

        async def create() -> str:
            store = await open_store(self.metadata_uri, create=True)
            try:
                return await store.instance_id() or ""
            finally:
                await store.close()

        if settings.metadata_uri == self.metadata_uri and not used_directories(settings):
            try:
                return asyncio.run(create())
            except MetadataStoreError as error:
                raise BookieStartError(str(error), BookieExitCode.METADATA) from error
        return ""


def require_plain_path(directory: Path, advice: str) -> None:
    """Raise BadInputError if a setting or a metadata URI would misread this path."""
    if found := _SYNTAX.search(str(directory)):
        raise BadInputError(f"cannot use {directory}, because it contains {found[0]!r}; {advice}")


def used_directories(settings: BookieSettings) -> list[str]:
    """Return the journal and ledger directories that contain a file, or that cannot be listed."""
    return [each for each in (*settings.journal_directories, *settings.ledger_directories) if _is_used(each)]


def _is_used(directory: str) -> bool:
    errors: list[OSError] = []
    for _, children, files in os.walk(directory, onerror=errors.append):
        if files:
            return True
        children[:] = [name for name in children if name != LOST_AND_FOUND]
    return any(not isinstance(error, FileNotFoundError) for error in errors)
