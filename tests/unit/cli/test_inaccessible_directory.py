"""A name works in a directory that the user cannot enter, as after `sudo -u bookkeeper` in /root."""

import errno
import os

import pytest


@pytest.mark.parametrize(
    "line",
    [
        "undo show last",
        "context set prod bkctl.zookeeperUser=bob",
        "bookie config diff -c {conf} --against b1:3181",
        "entrylog verify 0.log -c {conf}",
        "journal verify 1a.txn -c {conf}",
    ],
)
def test_a_name_gives_the_same_result_as_elsewhere(bkctl, uri, tmp_path, monkeypatch, line):
    conf = tmp_path / "bk_server.conf"
    conf.write_text(
        f"journalDirectories={tmp_path}\nledgerDirectories={tmp_path}\nmetadataServiceUri={uri}\n"
    )
    assert bkctl("context", "add", "prod", uri, "--use").code == 0
    assert bkctl("autorecovery", "delay", "5").code == 0
    words, real = line.format(conf=conf).split(), os.stat
    expected = bkctl(*words)

    def stat(path, **options):
        if not isinstance(path, int) and not os.path.isabs(path):
            raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), path)
        return real(path, **options)

    monkeypatch.setattr(os, "stat", stat)
    result = bkctl(*words)
    assert (result.code, result.out) == (expected.code, expected.out)
