"""The view names its cluster and all its keys, even in a narrow terminal."""

import re
from contextlib import closing
from dataclasses import replace

import pytest

from bkctl.cli.commands.top.cluster_names import name_of, recorded_cluster
from bkctl.config.contexts import Context
from bkctl.monitoring.recording import Recorder, Recording
from bkctl.monitoring.snapshot import ClusterIdentity, Reading
from bkctl.runtime.advice import Addressee, addressing
from bkctl.tui.actions import command_of
from bkctl.tui.app import TopApp
from bkctl.tui.transcript import Transcript
from tests.unit.tui.stage import StillFeed, play, still

pytestmark = pytest.mark.slow


@pytest.mark.parametrize(
    ("context", "name"),
    [
        (Context("prod", "zk://zk1:2181/ledgers"), "prod"),
        (Context("", "zk+hierarchical://zk1:2181;zk2:2181/prod/ledgers"), "zk1:2181/prod/ledgers"),
        (Context("", "metadata-store:zk:zk1:2181,zk2:2181/prod"), "zk1:2181/prod/ledgers"),
        (Context("", "metadata-store:oxia://oxia:6648/prod?configFilePath=/a"), "oxia:6648/prod"),
        (Context("", "sqlite:///srv/prod.db"), "/srv/prod.db"),
        (Context("", "sqlite:///srv/all.db?root=/prod"), "/srv/all.db?root=/prod"),
        (Context("", "zk://zk:2181/l", proxy_url="socks5://me:p@ss@gate:1080"), "zk:2181/l via gate:1080"),
    ],
)
def test_a_cluster_without_a_context_is_named_by_its_address(context, name):
    assert name_of(context) == name


@pytest.mark.parametrize(
    ("uri", "name", "selection"),
    [
        ("zk://zk1:2181/prod", "zk1:2181/prod", "zk://zk1:2181/prod"),
        (None, "recording", "URI"),
        ("zk://me:secret@zk1:2181/prod", "recording", "URI"),
        ("sqlite:///a\nb", "recording", "URI"),
    ],
)
def test_the_commands_of_a_recording_never_reach_the_current_context(last, tmp_path, uri, name, selection):
    with closing(Recorder(tmp_path / "recording")) as recorder:
        recorder.record(replace(last, identity=Reading(uri and ClusterIdentity(uri))))
    with closing(Recording(recorder.path)) as recording:
        found, addressee = recorded_cluster(recording)
    with addressing(lambda: addressee):
        assert (found, str(command_of(["gc", "status"]))) == (name, f"bkctl -u {selection} gc status")


def test_a_copied_command_does_not_select_the_bookie_of_a_configuration_file():
    with addressing(lambda: Addressee(cluster=("-c", "b1.conf"), by_uri=("-u", "zk://zk/l"))):
        assert str(command_of(["gc", "status"])) == "bkctl -u zk://zk/l gc status"
        assert str(command_of(["gc", "status", "b2:3181"])) == "bkctl -c b1.conf gc status b2:3181"


def test_the_output_of_a_command_begins_with_all_lines_of_its_heading():
    transcript = Transcript(10)
    transcript.begin("$ earlier")
    transcript.begin("$ bkctl -u zk://zk1:2181/ledgers health")
    assert transcript.lines[transcript.start].startswith("$ bkctl")


@pytest.mark.system
@pytest.mark.parametrize("width", [60, 80])
def test_long_names_that_differ_only_in_the_middle_stay_distinguishable(last, width):
    headers = []

    async def story(stage):
        headers.append(stage.lines[0])

    for name, instance_id in (("prod", "0a1b2c3d-1"), ("test", "4e5f6a7b-1")):
        path = f"/var/lib/bookkeeper/clusters/{name}/standalone/data/metadata.db"
        snapshot = replace(last, identity=Reading(ClusterIdentity(f"sqlite://{path}", instance_id)))
        play(TopApp(StillFeed(snapshot), path, ticking=False), story, (width, 24))
        assert re.search(rf"/var/.*….*\.db {instance_id[:8]} .* {last.state} .* 1 lost", headers[-1])


@pytest.mark.system
@pytest.mark.parametrize("width", [60, 80, 100, 160])
def test_the_tabs_show_every_number_and_open_their_screens(last, width):
    async def story(stage):
        assert "".join(re.findall(r"\d", stage.lines[1])) == "123456789"
        for label, screen in (("Ledg", "Ledgers"), ("Even", "Events")):
            await stage.pilot.click(offset=(stage.lines[1].index(label), 1))
            await stage.handled()
            assert stage.crumbs == screen

    play(still(last)[0], story, (width, 24))
