"""Checks a bookie's configuration for settings that are valid but probably unintended."""

from contextlib import suppress

from bkctl.admin.authorizer import involves_credentials
from bkctl.admin.component import http_bind_address
from bkctl.client.config_check import own_client_warning, warnings_of, with_usable_client_key
from bkctl.client.transport.handshake import credentials_of
from bkctl.config.bookie import BookieSettings
from bkctl.config.default_directories import DEFAULT_LIMIT, missing_directory_keys
from bkctl.config.fields import is_auto, nominal
from bkctl.config.temporary import TEMPORARY_RISK, temporary_directories
from bkctl.doctor.check import Check, CheckArea, CheckState
from bkctl.doctor.conflicts import check_conflicts
from bkctl.errors import BadInputError
from bkctl.formats import service_uri
from bkctl.runtime.advice import Command
from bkctl.runtime.text import count_of
from bkctl.security.oxia_access import oxia_access
from bkctl.server.gc.policy import fixed_keys
from bkctl.server.requests.auth_setup import create_authenticator

_USAGE_MAX = 0.98
_DEFAULTS = BookieSettings()


def check_configuration(settings: BookieSettings) -> list[Check]:
    """Return one result for each problem, or a single OK result if there is none."""
    checks = (
        _keys,
        check_conflicts,
        _prerequisites,
        _access,
        _oxia,
        _durability,
        _thresholds,
        _temporary_directories,
    )
    found = [each for check in checks for each in check(settings)]
    if not found:
        detail = f"{count_of(len(settings.origins), 'key is', 'keys are')} set"
        return [Check(CheckArea.CONF, "settings", CheckState.OK, "configuration", detail)]
    return found


def check_collection_pace(settings: BookieSettings) -> list[Check]:
    """Name the keys that fix the pace of garbage collection. They are common, so this is no warning."""
    if not (keys := fixed_keys(settings)):
        return []
    detail = "limits garbage collection even on a filling disk; unless intended, remove these keys and reload"
    return [Check(CheckArea.CONF, "pace", CheckState.INFO, ", ".join(keys), detail)]


def check_rejected_clients(settings: BookieSettings) -> list[Check]:
    """Name the clients that an Apache bookie with these settings serves, but this one rejects by default."""
    rejected = {}
    if is_auto(settings.tls_required) and settings.requires_tls:
        rejected["bkctl.tlsRequired"] = (
            "tlsClientAuthentication=true rejects clients without TLS, such as brokers, autorecovery and"
            " shells that lack tlsProviderFactoryClass; enable TLS for them, or admit them without a"
            " certificate with bkctl.tlsRequired=false"
        )
    anonymous = []
    if settings.http_enabled and not settings.http_ca:
        anonymous.append("the HTTP admin API, such as curl, pulsarctl and Kubernetes operators")
    if settings.admin_enabled and not settings.grpc_ca:
        anonymous.append("the gRPC admin service, which are bkctl's commands unless this user runs them here")
    is_default = is_auto(settings.reject_unauthenticated)
    has_own_rules = settings.admin_tokens or settings.rights_file
    if anonymous and is_default and not has_own_rules and involves_credentials(settings):
        rejected["bkctl.refuseStrangers"] = (
            "the bookie uses credentials, so except for the probes, the metrics and the state, it rejects"
            f" anonymous clients of {', and of '.join(anonymous)}; give them tokens with bkctl.adminTokens,"
            " or admit every client with bkctl.refuseStrangers=false"
        )
    return [Check(CheckArea.CONF, "clients", CheckState.INFO, key, text) for key, text in rejected.items()]


def unusable_configuration(subject: str, error: str) -> Check:
    """Return the result for a configuration file that fails to load, so that no bookie can start."""
    return Check(CheckArea.CONF, "settings", CheckState.PROBLEM, subject, error, "change that line")


def _keys(settings: BookieSettings) -> list[Check]:
    found = [
        Check(CheckArea.CONF, "refused", CheckState.PROBLEM, "configuration", reason)
        for reason in settings.startup_errors
    ]
    found += [
        Check(
            CheckArea.CONF,
            "no_effect",
            CheckState.WARNING,
            "configuration",
            warning,
            "remove or correct the key",
        )
        for warning in (*settings.warnings, *warnings_of(settings))
    ]
    if not settings.metadata_uri:
        fix = "set metadataServiceUri=zk+hierarchical://host:2181/ledgers, or give -u URI"
        detail = "no metadata store is configured"
        found.append(Check(CheckArea.CONF, "metadata", CheckState.PROBLEM, "metadataServiceUri", detail, fix))
    return found


def _prerequisites(s: BookieSettings) -> list[Check]:
    """Warn about features that another key disables.

    Keys of autorecovery and the ports of disabled services are accepted, because processes share files.
    """
    has_http = http_bind_address(s) is not None
    rules = (
        (
            "useShortHostName",
            s.use_short_host_name and not s.use_host_name,
            "without useHostNameAsBookieID=true",
        ),
        (
            "dataIntegrityStampMissingCookies",
            s.accept_empty and not s.integrity_checking,
            "without dataIntegrityChecking=true",
        ),
        (
            "bkctl.acceptMissingDirectories",
            s.accept_missing and len(s.ledger_directories) == 1,
            "with one ledger directory",
        ),
        (
            "bkctl.adminTokens",
            s.admin_tokens and not (s.admin_enabled or has_http),
            "while the admin service and HTTP are disabled",
        ),
        (
            "bkctl.openPaths",
            any("/" in path and not path.startswith("/") for path in s.open_paths),
            "for a path that does not begin with /",
        ),
        (
            "bkctl.scrubPeriodSeconds",
            s.scrub_period_s not in (0, _DEFAULTS.scrub_period_s) and not s.scrub_enabled,
            "with bkctl.scrubEnabled=false",
        ),
        (
            "compactionRateByBytes",
            s.compaction_bytes_per_s != _DEFAULTS.compaction_bytes_per_s and not s.compaction_by_bytes,
            "without isThrottleByBytes=true",
        ),
        (
            "serverWriteBufferLowWaterMark",
            s.unsent_bytes_low > s.unsent_bytes_high,
            "above serverWriteBufferHighWaterMark",
        ),
        (
            "repairedPlacementPolicyNotAdheringBookieEnabled",
            s.repair_placement and s.placement_check_interval_s <= 0,
            "without auditorPeriodicPlacementPolicyCheckInterval",
        ),
        (
            "auditorLedgerVerificationPercentage",
            s.check_percent and max(s.check_interval_s, s.replicas_check_interval_s) <= 0,
            "without auditorPeriodicCheckInterval",
        ),
    )
    fix = "remove or correct the key"
    return [
        Check(CheckArea.CONF, "no_effect", CheckState.WARNING, key, f"{key} has no effect {condition}", fix)
        for key, is_ignored, condition in rules
        if is_ignored and key in s.origins
    ]


def _access(settings: BookieSettings) -> list[Check]:
    """Check the authentication and authorization settings, including those of the bookie's own client."""
    settings, key_warning = with_usable_client_key(settings)
    try:
        create_authenticator(settings)
        credentials_of(settings)
    except BadInputError as error:
        return [
            Check(CheckArea.CONF, "access", CheckState.PROBLEM, "authentication and permissions", str(error))
        ]
    warnings = [key_warning]
    with suppress(BadInputError):  # the key may be on another machine; the TLS checks cover it
        warnings.append(own_client_warning(settings, settings.advertised_address))
    return [
        Check(CheckArea.CONF, "access", CheckState.WARNING, "own client", text) for text in warnings if text
    ]


def _oxia(settings: BookieSettings) -> list[Check]:
    """Check the credentials for Oxia without connecting, and warn if the bookie deletes no ledgers."""
    try:
        uri = service_uri.parse(settings.metadata_uri)
    except BadInputError:  # `check_conflicts` reports it
        return []
    if uri.driver is not service_uri.Driver.OXIA:
        return []
    try:
        access = oxia_access(settings, uri.config_file)
        access.token()
        if access.tls:
            access.tls_keys()
    except BadInputError as error:
        return [Check(CheckArea.CONF, "access", CheckState.PROBLEM, "credentials for Oxia", str(error))]
    if settings.oxia_delete_ledgers:
        return []
    detail, fix = "the bookie never frees disk space", "remove the setting, or set it to true"
    return [Check(CheckArea.CONF, "oxia", CheckState.WARNING, "bkctl.oxiaDeleteLedgers=false", detail, fix)]


def _durability(settings: BookieSettings) -> list[Check]:
    dangers = [
        (
            not settings.journal_sync,
            "journalSyncData=false",
            "a power failure loses adds that were acknowledged",
            "journalSyncData=true",
        ),
        (
            settings.journal_skip_invalid,
            "skipReplayJournalInvalidRecord=true",
            "after corruption in a journal, the replay skips the rest of the file and loses entries",
            f"skipReplayJournalInvalidRecord=false; {Command('journal verify')} shows the corruption",
        ),
        (
            not settings.read_only_mode_enabled,
            "readOnlyModeEnabled=false",
            "a full disk stops the bookie, and its reads with it",
            "readOnlyModeEnabled=true",
        ),
        (
            settings.force_read_only,
            "forceReadOnlyBookie=true",
            "the bookie rejects adds, whatever the state of its disks",
            "remove the key when the maintenance is over",
        ),
        (
            settings.integrity_checking and settings.accept_empty,
            "dataIntegrityStampMissingCookies=true",
            "an empty disk is always accepted, even if the right one is just not mounted",
            "remove the key, and start with --accept-empty when a disk was replaced",
        ),
        (
            not settings.check_first_adds,
            "bkctl.checkFirstAdds=false",
            "a writer that was fenced while this bookie was unavailable may keep writing",
            "bkctl.checkFirstAdds=true",
        ),
    ]
    return [
        Check(
            CheckArea.CONF, "danger", CheckState.WARNING, subject, detail, f"set {fix}" if "=" in fix else fix
        )
        for wrong, subject, detail, fix in dangers
        if wrong
    ]


def _thresholds(settings: BookieSettings) -> list[Check]:
    """Warn about thresholds that are valid but ineffective. Contradictory ones already fail to load."""
    found = []
    if settings.disk_usage_max > _USAGE_MAX:
        detail = f"{settings.disk_usage_max:.1%}: little space is left for pending flushes and compactions"
        fix = "set diskUsageThreshold=0.95"
        found.append(
            Check(CheckArea.CONF, "threshold", CheckState.WARNING, "diskUsageThreshold", detail, fix)
        )
    minor = min(settings.minor_compaction_ratio, nominal(settings.minor_compaction_interval_s)) > 0
    major = min(nominal(settings.major_compaction_ratio), nominal(settings.major_compaction_interval_s)) > 0
    if not minor and not major:
        detail = "compaction is disabled: an entry log is kept until all of its ledgers are deleted"
        fix = "set minorCompactionThreshold=0.2, minorCompactionInterval=3600"
        found.append(
            Check(CheckArea.CONF, "threshold", CheckState.WARNING, "minorCompactionThreshold", detail, fix)
        )
    return found


def _temporary_directories(settings: BookieSettings) -> list[Check]:
    missing, found = missing_directory_keys(settings), []
    for key, path in temporary_directories(settings).items():
        if key in missing:
            name, state, detail = (
                "directories",
                CheckState.PROBLEM,
                f"the key is not set, and {DEFAULT_LIMIT}",
            )
        else:
            name, state, detail = "place", CheckState.WARNING, f"{path} {TEMPORARY_RISK}"
        found.append(Check(CheckArea.CONF, name, state, key, detail, f"set {key} to a permanent directory"))
    return found
