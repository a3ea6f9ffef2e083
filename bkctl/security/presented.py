"""Lists the certificates that a process presents besides that of `tlsKeyStore`."""

from bkctl.config.security import AccessSettings, SecuritySettings, TlsSettings, client_conf_of
from bkctl.security.secrets import source_of
from bkctl.security.zookeeper_access import zookeeper_tls_settings


def other_key_stores(settings: AccessSettings) -> dict[str, TlsSettings]:
    """Return the settings that load each further key store in use, by its purpose."""
    found: dict[str, TlsSettings] = {}
    if isinstance(settings, SecuritySettings):
        if settings.tls and settings.tls_client_authentication and settings.client_key_store:
            found["other bookies"] = client_conf_of(settings)
        if settings.http_tls and (settings.http_key_store or not settings.tls):
            found["HTTPS"] = https_settings(settings)
    if settings.zk_tls and settings.zk_key_store:
        found["ZooKeeper"] = zookeeper_tls_settings(settings)
    if settings.oxia_key_store:
        found["Oxia"] = TlsSettings(
            tls_key_store=settings.oxia_key_store,
            tls_key_store_password_path=settings.oxia_key_store_password_path,
        )
    return found


def https_settings(settings: SecuritySettings) -> TlsSettings:
    """Return the TLS settings of a bookie's HTTP server."""
    own = settings.http_key_store
    return TlsSettings(
        tls_key_store=own or settings.tls_key_store,
        tls_key_store_password_path=source_of(settings.http_key_store_password, "")
        if own
        else settings.tls_key_store_password_path,
        tls_certificate_path="" if own else settings.tls_certificate_path,
        tls_trust_store=settings.http_trust_store,
        tls_trust_store_password_path=source_of(settings.http_trust_store_password, ""),
        tls_client_authentication=bool(settings.http_trust_store),
        tls_protocols=settings.tls_protocols,
        tls_cipher_suites=settings.tls_cipher_suites,
        tls_refresh_s=settings.tls_refresh_s,
    )
