"""The source files of the node, with the engines and protocols of the extensions."""

from tenfold.cluster import extensions


def node_files():
    folders = [
        extensions.ROOT / "node",
        *extensions.extension_paths("engine"),
        *extensions.extension_paths("protocols"),
    ]
    return [path for folder in folders for path in folder.rglob("*.py")]
