"""The checksum function that is loaded without its package."""

import crc32c as package

from bkctl.runtime import crc


def test_the_checksum_has_the_standard_check_value_and_can_be_continued():
    assert crc.crc32c(b"123456789") == crc.crc32c(b"6789", crc.crc32c(b"12345")) == 0xE3069283


def test_the_package_is_used_if_its_extension_has_moved(monkeypatch):
    monkeypatch.setattr(crc, "_EXTENSION", "crc32c._moved")
    assert crc._load_module() is package
