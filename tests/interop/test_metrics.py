"""Java and bkctl bookies: metric names and labels differ only as the manual describes."""

import re
import urllib.request

import pytest

from tests.interop.apache import JavaBookie, running
from tests.support.bookie_process import BookieProcess, bkctl
from tests.support.documented_metrics import listed_under, matching
from tests.support.polling import eventually
from tests.support.ports import free_port

pytestmark = pytest.mark.since("4.18")

SETTINGS = {
    "httpServerEnabled": "true",
    "httpServerClass": "org.apache.bookkeeper.http.vertx.VertxHttpServer",
    "httpServerHost": "127.0.0.1",
    "statsProviderClass": "org.apache.bookkeeper.stats.prometheus.PrometheusMetricsProvider",
}
PARTS = ("journalIndex", "ledgerDir", "indexDir")


def scrape(port):
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=60) as response:
        return response.read().decode()


def labels_by_name(text, home):
    """Return the labels of each metric, with a placeholder for the bookie's own directory."""
    text = text.replace(str(home), "HOME").replace(re.sub(r"\W", "_", str(home)), "HOME")
    found = {name.removesuffix("_total"): set() for name in re.findall(r"(?m)^# TYPE (\S+)", text)}
    for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", text):
        family = name if name in found else name.rpartition("_")[0]
        if family in found:
            found[family] |= {*re.findall(r'\b(?!thread)(\w+)="([^"]*)"', labels)}
    return found


@pytest.mark.parametrize("disks", [1, 2])
def test_the_manual_lists_all_differences(apache, new_cluster, tmp_path, disks):
    """The second configuration also has index directories and autorecovery."""
    uris = new_cluster(), new_cluster()  # separate ones, because only the elected auditor has its metrics
    ports = {"java": free_port(), "bkctl": free_port()}

    def settings(name):
        indexes = f"{tmp_path / name}/index-1.a,{tmp_path / name}/index-2/"
        further = {"indexDirectories": indexes, "autoRecoveryDaemonEnabled": "true"} if disks > 1 else {}
        return SETTINGS | further | {"httpServerPort": ports[name]}

    words = [f"{key}={value}" for key, value in settings("bkctl").items()]
    bookies = [
        JavaBookie(
            apache, uris[0], tmp_path / "java", "java", settings("java"), journals=disks, ledgers=disks
        ),
        BookieProcess(uris[1], tmp_path / "bkctl", "bkctl", words, journals=disks, ledgers=disks),
    ]
    with running(bookies):
        for uri in uris:  # some metrics appear on first use
            done = bkctl("cluster", "self-test", "--within", "60", "-u", uri)
            assert done.returncode == 0, done.stderr
        eventually(lambda: disks == 1 or "auditor_AUDIT_BOOKIES" in scrape(ports["java"]), "the auditor")
        texts = {name: scrape(port) for name, port in ports.items()}
    assert {"bkctl_add_errors 0", "bkctl_read_errors 0"} <= {*texts["bkctl"].splitlines()}
    java, own = (labels_by_name(text, tmp_path / name) for name, text in texts.items())

    absent = listed_under("Metrics without an equivalent")
    assert java.keys() - own.keys() == matching({*java}, absent)
    additional = listed_under("Older names")
    if disks > 1:
        assert {pattern for pattern in absent if not matching({*java}, {pattern})} == set()
        additional.add("bookie_index_dir_HOME_index_2__usage")  # the path as configured
    assert {name for name in own.keys() - java.keys() if not name.startswith("bkctl_")} == additional

    java["bookie_readahead_batch_count"] = {("success", "true")} | {
        label for label in java["bookie_readahead_batch_count"] if label[0] in PARTS
    }
    totals = matching({*own}, listed_under("Totals"))
    if disks == 1:
        totals -= {"bookie_journal_JOURNAL_ADD_ENTRY", "bookie_read_entry", "bookie_readahead_batch_count"}
    for name in own.keys() & java.keys():
        omitted = PARTS if name in totals else ()
        assert own[name] == {label for label in java[name] if label[0] not in omitted}, name
