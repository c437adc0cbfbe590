"""Changes the names that a 64-bit little-endian ELF library gives the loader.

Code and data stay in place. New names go into a longer copy of the dynamic
string table, which a new segment maps from the end of the file. `man 5 elf`
describes the structures.
"""

from collections.abc import Mapping, Set
from ctypes import Structure, c_uint16, c_uint32, c_uint64, sizeof
from pathlib import Path
from typing import Any

# GNU's hash of a symbol starts at 5381, and takes h = 33 * h + byte mod 2^32.
# These letters bring h back to 5381. A symbol therefore has the same hash with
# the prefix as without, and the library's hash table stays valid.
SYMBOL_PREFIX = b"paramo_xucsapn_"

PT_LOAD, PT_NOTE, PT_PHDR, PF_R = 1, 4, 6, 4
SHT_DYNAMIC, SHT_DYNSYM = 6, 11
SHT_GNU_HASH, SHT_GNU_VERNEED = 0x6FFFFFF6, 0x6FFFFFFE
DT_NEEDED, DT_STRTAB, DT_STRSZ, DT_SONAME = 1, 5, 10, 14
DT_RPATH, DT_RUNPATH = 15, 29


def _structure(fields: str) -> Any:
    """Returns the C structure for a list of NAME:BYTES."""
    types = {"2": c_uint16, "4": c_uint32, "8": c_uint64}
    layout = [(field[:-2], types[field[-1]]) for field in fields.split()]
    return type("Record", (Structure,), {"_fields_": layout})


Header = _structure(
    "magic:8 abi:8 type:2 machine:2 version:4 entry:8 phoff:8 shoff:8 flags:4 "
    "ehsize:2 phentsize:2 phnum:2 shentsize:2 shnum:2 shstrndx:2"
)
Segment = _structure(
    "type:4 flags:4 offset:8 vaddr:8 paddr:8 filesz:8 memsz:8 align:8"
)
Section = _structure(
    "name:4 type:4 flags:8 addr:8 offset:8 size:8 link:4 info:4 align:8 "
    "entsize:8"
)
Symbol = _structure("name:4 info:2 shndx:2 value:8 size:8")
DynamicEntry = _structure("tag:8 value:8")
VersionNeed = _structure("version:2 count:2 file:4 aux:4 next:4")


class SharedLibrary:
    """A library in memory. Change its names, and then call `save` once."""

    def __init__(self, path: Path) -> None:
        self._data = bytearray(path.read_bytes())
        self._mode = path.stat().st_mode
        self._path = path
        if not self._data.startswith(b"\x7fELF\2\1"):
            raise ValueError(f"{path} is not a 64-bit little-endian ELF file")
        header = self._header = Header.from_buffer(self._data)
        self._segments = self._view(Segment * header.phnum, header.phoff)
        sections = self._view(Section * header.shnum, header.shoff)
        self._sections = {section.type: section for section in sections}
        self._symbols = self._entries(Symbol, SHT_DYNSYM)
        self._dynamic = self._entries(DynamicEntry, SHT_DYNAMIC)
        table = self._string_table = sections[self._sections[SHT_DYNSYM].link]
        self._strings = self._data[table.offset : table.offset + table.size]

    def symbols(self) -> set[bytes]:
        return {self._string(x.name) for x in self._symbols if x.name}

    def defined_symbols(self) -> set[bytes]:
        return {
            self._string(x.name) for x in self._symbols if x.shndx and x.name
        }

    def rename_symbols(self, names: Set[bytes]) -> None:
        """Adds SYMBOL_PREFIX to the definitions and uses of these symbols."""
        if SHT_GNU_HASH not in self._sections:
            raise ValueError(f"link {self._path} with --hash-style=gnu")
        for symbol in self._symbols:
            if (name := self._string(symbol.name)) in names:
                symbol.name = self._add_string(SYMBOL_PREFIX + name)

    def rename_dependencies(self, new_names: Mapping[str, str]) -> None:
        def renamed(offset: int) -> int:
            name = new_names.get(self._string(offset).decode())
            return self._add_string(name.encode()) if name else offset

        for entry in self._dynamic:
            if entry.tag == DT_NEEDED:
                entry.value = renamed(entry.value)
        if section := self._sections.get(SHT_GNU_VERNEED):
            offset = section.offset
            for _ in range(section.info):
                need = self._view(VersionNeed, offset)
                need.file = renamed(need.file)
                offset += need.next

    def replace_soname_with_run_path(self, run_path: str) -> None:
        """Without a soname, the loader knows the library by its file name.

        The directories that the original file searched follow `run_path`.
        """
        old = [x for x in self._dynamic if x.tag in (DT_RPATH, DT_RUNPATH)]
        for entry in old:
            text = self._string(entry.value).decode()
            run_path += ":" + text.replace("$ORIGIN", str(self._path.parent))
        (soname,) = (x for x in self._dynamic if x.tag == DT_SONAME)
        offset = self._add_string(run_path.encode())
        for entry in soname, *old:
            entry.tag, entry.value = DT_RUNPATH, offset

    def save(self, path: Path) -> None:
        """Replaces `path`, without disturbing programs that have loaded it."""
        segment = self._add_segment(len(self._strings))
        table = self._string_table
        table.addr, table.offset = segment.vaddr, segment.offset
        table.size = segment.filesz
        changes = {DT_STRTAB: table.addr, DT_STRSZ: table.size}
        for entry in self._dynamic:
            entry.value = changes.get(entry.tag, entry.value)
        draft = path.with_name(f"{path.name}.new")
        data = self._data.ljust(table.offset, b"\0") + self._strings
        start, segments = self._header.phoff, bytes(self._segments)
        data = data.ljust(start, b"\0")
        data[start : start + len(segments)] = segments
        draft.write_bytes(data)
        draft.chmod(self._mode)
        draft.replace(path)

    def _add_segment(self, size: int) -> Any:
        segments = [Segment.from_buffer_copy(x) for x in self._segments]
        *_, last = (x for x in segments if x.type == PT_LOAD)
        new = Segment(PT_LOAD, PF_R, filesz=size, memsz=size, align=last.align)
        new.offset = _round_up(len(self._data), last.align)
        new.vaddr = new.paddr = _round_up(last.vaddr + last.memsz, last.align)
        segments.insert(segments.index(last) + 1, new)
        # The segment table cannot grow in place, so the new entry replaces that
        # of the first note. The note itself remains as a section.
        if notes := [x for x in segments if x.type == PT_NOTE]:
            segments.remove(notes[0])
        else:
            # conda-forge's libraries have no note, so the table moves to the
            # end of the file. The loader copies a table that is not mapped.
            segments = [x for x in segments if x.type != PT_PHDR]
            self._header.phoff = _round_up(new.offset + size, 8)
        self._header.phnum = len(segments)
        self._segments = (Segment * len(segments))(*segments)
        return new

    def _view(self, structure: Any, offset: int) -> Any:
        return structure.from_buffer(self._data, offset)

    def _entries(self, structure: Any, section_type: int) -> Any:
        section = self._sections[section_type]
        count = section.size // sizeof(structure)
        return self._view(structure * count, section.offset)

    def _string(self, offset: int) -> bytes:
        return bytes(self._strings[offset : self._strings.index(0, offset)])

    def _add_string(self, text: bytes) -> int:
        offset = len(self._strings)
        self._strings += text + b"\0"
        return offset


def _round_up(value: int, unit: int) -> int:
    return -(-value // unit) * unit
