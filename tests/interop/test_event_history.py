"""Java bookies and tools → a cluster with bkctl's history of events."""

from urllib.parse import urlsplit

import pytest

from bkctl.errors import NoClusterError
from bkctl.operations import BlockingBookKeeperAdmin
from tests.interop.commands import java_shell
from tests.interop.java_bookies import STORAGES, java_bookies
from tests.support.bookie_process import bkctl
from tests.support.command_line import CommandLine
from tests.support.polling import eventually


@pytest.mark.parametrize("layout", ["hierarchical", "longhierarchical", "flat"])
def test_apache_lists_formats_and_deletes_a_cluster_with_a_history(apache, new_cluster, tmp_path, layout):
    uri, conf = new_cluster(layout), tmp_path / "bk_server.conf"
    conf.write_text(f"metadataServiceUri={uri}\nallowLoopback=true\n")
    assert bkctl("autorecovery", "off", "-u", uri).returncode == 0
    java_shell(apache, conf, "listledgers")
    java_shell(apache, conf, "metaformat", "-n", "-f")
    with BlockingBookKeeperAdmin(uri.replace(f"+{layout}", "+null")) as admin:
        assert [each.subject for each in admin.list_events() if each.result] == ["autorecovery off"]
    conf.write_text(conf.read_text().replace(f"+{layout}", "+null"))  # metaformat may change the layout
    java_shell(apache, conf, "nukeexistingcluster", "-p", urlsplit(uri).path, "-f")
    with pytest.raises(NoClusterError):
        BlockingBookKeeperAdmin(uri)


def test_autorecovery_records_the_loss_of_a_java_bookie(apache, new_cluster, tmp_path):
    uri, commands = new_cluster(), CommandLine.below(tmp_path)
    try:
        commands.start("autorecovery", "start", "-u", uri, "--set", "lostBookieRecoveryDelay=0")
        with (
            java_bookies(apache, uri, tmp_path, next(iter(STORAGES)), 1) as cluster,
            BlockingBookKeeperAdmin(uri) as admin,
        ):

            def kinds():
                return [each.kind for each in admin.list_events() if each.host and each.subject == "b1"]

            eventually(lambda: kinds() == ["bookie_rw"], "the bookie is recorded")
            cluster.bookie("b1").stop()
            eventually(lambda: kinds() == ["bookie_rw", "bookie_lost"], "its loss is recorded")
    finally:
        commands.end_all()
