"""Pulsar's rack mapping as people write it."""

import json

from bkctl.formats.rack_map import decode_groups, racks_of


def test_spaces_around_names_do_not_count() -> None:
    group = {
        " b1:3181 ": {"rack": " /r1 ", "hostname": "h1 "},
        "b2:3181": {"rack": "r2 "},
        "b3:3181": {"rack": " "},
    }
    racks = racks_of(decode_groups(json.dumps({"default": group}).encode()))
    assert racks == {
        "b1:3181": "/r1",
        "b1": "/r1",
        "h1": "/r1",
        "b2:3181": "/r2",
        "b2": "/r2",
        "b3:3181": None,
        "b3": None,
    }
