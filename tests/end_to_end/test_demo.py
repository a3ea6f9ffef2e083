"""`bkctl demo`, as `make demo` runs it."""


def test_every_act_holds_and_nothing_is_left_behind(bkctl):
    acts = bkctl.items("demo")
    assert [act["state"] for act in acts] == ["ok"] * 10
    assert "LedgerFenced" in acts[4]["detail"]
    killed = acts[2]["detail"].split()[-3]
    assert acts[6]["detail"].endswith(f"{killed} is no longer needed")
    assert bkctl.left_behind() == []
