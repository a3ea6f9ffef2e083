"""Prints the tests of `make lowest-short`: for each dependency, a cheap module or test that uses it."""

_RPC = "unit/admin/rpc/test_service.py"

TESTS = {
    "aiohttp": "unit/admin/http/test_bodies.py",
    "click": "unit/cli/test_top.py",
    "cramjam": "unit/pulsar/test_messages.py",
    "crc32c": "unit/runtime/test_crc.py",
    "cryptography": "unit/security/test_ca.py",
    "grpcio": "unit/admin/rpc/test_channel.py",
    "grpcio-health-checking": f"{_RPC}::test_while_it_starts_only_the_description_answers",
    "grpcio-reflection": f"{_RPC}::test_reflection_reports_the_services_and_the_schema",
    "jmespath": "unit/cli/test_descriptions.py",
    "kazoo": "unit/metadata/test_zookeeper_multi_read.py",
    "numpy": "golden/test_record_scan.py",
    "platformdirs": "unit/runtime/test_user_directories.py",
    "prometheus-client": "unit/admin/metrics/test_bookie.py",
    "prompt-toolkit": "integration/test_repl.py::test_keys_and_commands_work_without_a_cluster",
    "protobuf": "golden/test_vectors_metadata.py",
    "psutil": "unit/localcluster/test_process_table.py",
    "python-socks": "unit/runtime/test_socks.py",
    "pyyaml": "unit/cli/test_render.py",
    "rich": "unit/cli/test_render.py",
    "rocksdict": "golden/test_index_shell.py",
    "textual": "integration/test_top.py::test_the_terminal_theme_is_remembered_and_paints_no_fixed_colour",
    "textual-serve": "integration/test_top_web.py::test_only_its_own_page_may_ask",
    "typer": "unit/cli/test_top.py",
    "uvloop": "unit/server/test_journal_callbacks.py",
    "xxhash": "golden/test_vectors_oxia.py",
}

if __name__ == "__main__":
    print(*sorted({f"tests/{test}" for test in TESTS.values()}))
