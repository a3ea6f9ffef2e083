"""Classifies ZooKeeper's errors as retryable or not, and translates them to bkctl errors.

Source: upstream ZooKeeper's KeeperException; upstream ZooWorker, which retries after a connection loss, an
operation timeout and a moved session.
"""

from kazoo import exceptions as zk

from bkctl.errors import (
    BadVersionError,
    BkctlError,
    MetadataAccessError,
    MetadataLostError,
    MetadataStoreError,
    MetadataUnreachableError,
    NodeExistsError,
    NoNodeError,
    NotEmptyError,
)

NOT_EXECUTED = (zk.SessionMovedError, zk.ThrottledOpError)
"""The server did not execute the request, so even a write can be retried."""

NO_RESPONSE = (*NOT_EXECUTED, zk.ConnectionLoss, zk.OperationTimeoutError, zk.RequestTimeoutError)
"""The request may or may not have been executed, so only a read can be retried."""


class _UnknownError(zk.ZookeeperError):  # type: ignore[misc] # kazoo ships no types
    """An error code that this version of kazoo does not know."""


# An unknown code would otherwise raise in kazoo's connection thread and end the session.
zk.EXCEPTIONS.default_factory = lambda: _UnknownError


class _SaslRequiredError(zk.SessionClosedRequireSaslError, zk.AuthFailedError):  # type: ignore[misc]
    """The server requires SASL. It is an AuthFailedError, because kazoo closes cleanly only after those."""


zk.EXCEPTIONS[-124] = _SaslRequiredError

_ERRORS: dict[type[Exception], tuple[type[BkctlError], str]] = {
    zk.NoNodeError: (NoNodeError, "no metadata node {path}"),
    zk.NodeExistsError: (NodeExistsError, "metadata node {path} exists"),
    zk.BadVersionError: (BadVersionError, "metadata node {path} does not have the expected version"),
    zk.NotEmptyError: (NotEmptyError, "metadata node {path} has children"),
    zk.NoChildrenForEphemeralsError: (
        MetadataStoreError,
        "the parent of {path} is an ephemeral metadata node: it cannot have children",
    ),
    zk.NoAuthError: (
        MetadataAccessError,
        "ZooKeeper denies access to {path}; set bkctl.zookeeperUser to a user with access",
    ),
    # The session ends with this error. Whether it is permanent shows when the next session is opened.
    zk.AuthFailedError: (MetadataLostError, "ZooKeeper refused to authenticate this client"),
    zk.InvalidACLError: (
        MetadataAccessError,
        "cannot create {path}: zkEnableSecurity requires an authenticated ZooKeeper session; set "
        "bkctl.zookeeperUser",
    ),
    zk.SessionClosedRequireSaslError: (
        MetadataAccessError,
        "ZooKeeper requires authentication; set bkctl.zookeeperUser and bkctl.zookeeperPassword",
    ),
    zk.QuotaExceededError: (MetadataStoreError, "a quota in ZooKeeper does not allow {path}"),
    zk.EphemeralOnLocalSessionError: (
        MetadataStoreError,
        "cannot create the ephemeral node {path} in a local ZooKeeper session: set "
        "localSessionsUpgradingEnabled=true on the servers",
    ),
    _UnknownError: (MetadataStoreError, "ZooKeeper returned an unknown error at {path}"),
    zk.SessionExpiredError: (MetadataLostError, "the ZooKeeper session expired"),
    zk.ConnectionLoss: (MetadataUnreachableError, "the connection to ZooKeeper was lost at {path}"),
    zk.OperationTimeoutError: (MetadataUnreachableError, "ZooKeeper timed out at {path}"),
    zk.RequestTimeoutError: (MetadataUnreachableError, "ZooKeeper timed out at {path}"),
}


def translate_error(exc: Exception, path: str) -> BkctlError:
    """Return the bkctl error for an exception that kazoo raised for `path`."""
    for kind in type(exc).__mro__:
        if kind in _ERRORS:
            error, text = _ERRORS[kind]
            return error(text.format(path=path))
    return MetadataStoreError(f"ZooKeeper returned {type(exc).__name__} at {path}")
