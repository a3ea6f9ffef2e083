"""With TLS 1.3, a rejected client certificate can surface as a reset instead of an alert."""

import ssl
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from bkctl.errors import ConnectionFault
from bkctl.security.faults import fault_of
from bkctl.security.tls_stream import TlsStream


@pytest.mark.parametrize(("has_received", "fault"), [(False, ConnectionFault.OWN_CERTIFICATE), (True, None)])
def test_a_reset_counts_as_a_rejection_only_before_the_first_response(has_received, fault):
    keys, protocol = SimpleNamespace(context=ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)), Mock()
    stream = TlsStream(Mock(), keys, Mock(), server_side=False, host="b1")
    stream.attach(protocol)
    stream._report("")  # the client's side of the handshake has succeeded
    if has_received:
        stream.feed(b"\x16")
    stream.connection_lost(BrokenPipeError())
    assert fault_of(protocol.connection_lost.call_args.args[0]) is fault
