"""Typed dictionaries of the client's keyword arguments, for type checkers and editor completion."""

from collections.abc import Mapping
from typing import TypedDict

from bkctl.types import DigestType


class ClientOptions(TypedDict, total=False):
    """The keyword arguments of `BookKeeper.connect`. `ClientSettings` documents them and their defaults."""

    session_timeout_ms: int
    open_timeout_ms: int
    connect_timeout_ms: int
    add_timeout_ms: int
    read_timeout_ms: int
    speculative_read_timeout_ms: int
    parallel_reads: bool
    close_linger_ms: int
    copies_linger_ms: int
    explicit_lac_interval_ms: int
    quarantine_ms: int
    add_quorum_timeout_ms: int
    delay_ensemble_change: bool
    ensemble_changes_max: int | None
    recovery_window_entries: int
    frame_bytes_max: int
    outstanding_entries_max: int
    outstanding_bytes_max: int
    lagging_bytes_max: int
    read_batch_entries: int
    read_batch_bytes: int
    read_ahead_batches: int
    placement_policy: str
    min_racks: int
    enforce_min_racks: bool
    regions_to_write: str
    min_regions: int
    min_zones: int
    desired_zones: int
    strict_zones: bool
    allow_shared_hosts: bool
    slow_bookie_ms: int
    instance_id: str
    bookie_id: str
    weighted_by_disk: bool
    weight_multiple_max: int
    free_disk_interval_ms: int
    rack_script: str
    rack_script_args_max: int
    rack_file: str
    own_location: str
    ignore_own_location: bool
    isolation_groups: tuple[str, ...]
    secondary_isolation_groups: tuple[str, ...]
    client_login: str
    jaas_file: str
    jaas_client_section: str
    sasl_service: str
    krb5_conf: str
    tls: bool
    tls_key_store: str
    tls_key_store_password_path: str
    tls_certificate_path: str
    tls_trust_store: str
    tls_trust_store_password_path: str
    tls_client_authentication: bool
    tls_verify_host: bool
    tls_protocols: tuple[str, ...]
    tls_cipher_suites: tuple[str, ...]
    tls_refresh_s: int
    zk_private: bool
    zk_requests_per_s: float
    zk_user: str
    zk_password: str
    zk_jaas: bool
    zk_jaas_section: str
    zk_service: str
    zk_canonical: bool
    zk_principal: str
    zk_scheme: str
    zk_tls: bool
    zk_key_store: str
    zk_key_store_password: str
    zk_key_store_password_path: str
    zk_trust_store: str
    zk_trust_store_password: str
    zk_trust_store_password_path: str
    zk_verify_host: bool
    zk_protocols: tuple[str, ...]
    zk_cipher_suites: tuple[str, ...]
    oxia_tls: bool
    oxia_trust_store: str
    oxia_trust_store_password_path: str
    oxia_key_store: str
    oxia_key_store_password_path: str
    oxia_token: str
    admin_token: str
    http_tls: bool
    proxy_url: str


class LedgerOptions(TypedDict, total=False):
    """The keyword arguments of `BookKeeper.create_ledger`."""

    ensemble_size: int
    write_quorum_size: int
    ack_quorum_size: int
    digest_type: DigestType
    password: bytes
    custom_metadata: Mapping[str, bytes] | None
    ledger_id: int | None
    deferred_sync: bool
