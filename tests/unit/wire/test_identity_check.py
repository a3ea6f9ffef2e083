"""The first response of a connection decides about the peer's identity, however the bytes are split."""

import random

import pytest

from bkctl.errors import BookieHandleNotAvailableError, CorruptDataError
from bkctl.formats import request_v3
from bkctl.formats.bookie_id import MAX_BOOKIE_ID_CHARS
from bkctl.formats.bookie_identity import BookieIdentity, BookieTarget, encode_request
from bkctl.formats.pb import wire_pb2 as pb
from bkctl.formats.request_v2 import ReadResponse
from bkctl.formats.result_code import ResultCode
from bkctl.types import Address
from bkctl.wire.identity_check import IdentityCheck

EXPECTED = BookieIdentity("a:3181", "cluster")
REQUEST = request_v3.decode_request(encode_request(EXPECTED)[4:])
READ = ReadResponse(0, 1, 2, b"entry").encode()
NO_PROOF = request_v3.encode_response(REQUEST, ResultCode.EOK)


def proof(bookie_id="a:3181", instance_id="cluster"):
    response = pb.Response.FromString(NO_PROOF[4:])
    identity = response.getBookieInfoResponse.identity
    identity.bookieId, identity.instanceId = bookie_id, instance_id
    return request_v3.encode(response)


def feed(stream, *, required, size, expected=EXPECTED):
    check = IdentityCheck(BookieTarget(Address("a", 3181), expected, required))
    return b"".join(check.receive(stream[start : start + size]) for start in range(0, len(stream), size))


def test_protobuf_decodes_the_request():
    assert request_v3.is_identity_request(REQUEST)
    identity = REQUEST.getBookieInfoRequest.identity
    assert (identity.bookieId, identity.instanceId) == ("a:3181", "cluster")


@pytest.mark.parametrize("size", [1, 5, 1000])
class TestAnyFragmentation:
    @pytest.mark.parametrize("first", [proof(), proof(instance_id="")])
    def test_a_proof_is_removed_from_the_stream(self, first, size):
        assert feed(first + READ, required=True, size=size) == READ

    def test_the_longest_id_fits(self, size):
        longest = BookieIdentity("b" * MAX_BOOKIE_ID_CHARS, "c" * 256)
        stream = proof(longest.bookie_id, longest.instance_id) + READ
        assert feed(stream, required=True, size=size, expected=longest) == READ

    @pytest.mark.parametrize("stream", [NO_PROOF + READ, READ + NO_PROOF, READ + proof()])
    def test_without_a_proof_in_the_first_response_the_registration_decides(self, stream, size):
        assert READ in feed(stream, required=False, size=size)
        with pytest.raises(BookieHandleNotAvailableError, match="does not prove its identity"):
            feed(stream, required=True, size=size)

    @pytest.mark.parametrize("first", [proof("b:3181"), proof(instance_id="other")])
    def test_a_wrong_identity_is_rejected_even_if_no_proof_is_required(self, first, size):
        with pytest.raises(BookieHandleNotAvailableError, match="leads to"):
            feed(first + READ, required=False, size=size)


@pytest.mark.parametrize("first", [proof("\x1b[2J"), proof(instance_id="a\nb")])
def test_control_characters_never_reach_a_message(first):
    with pytest.raises(CorruptDataError, match="malformed"):
        feed(first, required=False, size=1000)


def test_no_mutation_of_another_bookies_proof_is_accepted():
    rng = random.Random(1)
    for _ in range(3000):
        stream = bytearray(proof("other:1"))
        for _ in range(rng.randint(1, 3)):
            stream[rng.randrange(len(stream))] = rng.randrange(256)
        try:
            passed = feed(bytes(stream) + READ, required=True, size=rng.choice([3, 1000]))
        except BookieHandleNotAvailableError, CorruptDataError:
            continue
        assert passed == b""
