"""The first stack file: valid as written, and with each of its examples switched on."""

import re
from pathlib import Path

import pytest

from pgstead import spec
from pgstead.cli.image import DEFAULT_IMAGE
from pgstead.errors import SpecError
from pgstead.operations.lifecycle.init import Kind, init, name_for, stack_text

KINDS: tuple[Kind, ...] = ("local", "hosts", "libvirt", "openstack")


@pytest.mark.parametrize("kind", KINDS)
def test_what_is_written_validates(tmp_path: Path, kind: Kind) -> None:
    folder = tmp_path / "My Shop"
    folder.mkdir()
    init(folder / "pgstead.yaml", kind)
    stack = spec.load(folder / "pgstead.yaml")
    assert (stack.name, stack.platform.kind, stack.warnings) == ("my-shop", kind, ())


@pytest.mark.parametrize("kind", KINDS)
def test_its_examples_validate(tmp_path: Path, kind: Kind) -> None:
    text, examples = re.subn(r"(?m)^( *)#(?=\S)", r"\1", stack_text(kind, "shop"))
    assert examples >= 2
    if kind == "libvirt":
        text = text.replace("  uri: qemu:///system\n", "")
    spec.loads(text, folder=tmp_path, environ={"S3_KEY": "key", "S3_SECRET": "secret"})


def test_for_virtual_machines_it_takes_the_image_that_pgstead_builds() -> None:
    assert f"image: ./{DEFAULT_IMAGE}\n" in stack_text("libvirt", "shop")


def test_a_file_is_overwritten_only_when_told(tmp_path: Path) -> None:
    file = tmp_path / "pgstead.yaml"
    file.write_text("mine")
    with pytest.raises(SpecError, match="exists already") as told:
        init(file, "local")
    assert "--force" in (told.value.hint or "")
    assert file.read_text() == "mine"
    init(file, "local", overwrite=True)
    assert spec.load(file).cluster


@pytest.mark.parametrize(
    ("folder", "name"),
    [
        ("Shop_2", "shop-2"),
        ("", "postgres"),
        ("2026", "postgres"),
        ("on", "postgres"),
        ("ä", "postgres"),
        ("a" * 39 + "-b", "a" * 39),
    ],
)
def test_the_stack_is_called_after_its_folder(folder: str, name: str) -> None:
    assert name_for(folder) == name
