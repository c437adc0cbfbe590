"""Parts of Fashion-MNIST, for `paramo demo --data`."""

import gzip
import struct


def copy_fashion(folder, train, test):
    """Copies this many of the first examples to `folder`, and returns it."""
    for part, count in ("train", train), ("t10k", test):
        for name, header, size in (
            (f"{part}-images-idx3-ubyte", 16, 28 * 28),
            (f"{part}-labels-idx1-ubyte", 8, 1),
        ):
            with gzip.open(f"/usr/share/datasets/fashion-mnist/{name}.gz") as f:
                data = bytearray(f.read(header + count * size))
            struct.pack_into(">I", data, 4, count)
            (folder / name).write_bytes(data)
    return folder
