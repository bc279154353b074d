"""The ordering of file versions between copies that exchange journal entries."""

from graft.service.carried_files.journal import Change, CopyState, Entry, Reader, Writer, compress

ITEM = Reader((), follows=lambda writer: False)
JOIN = Reader((), follows=lambda writer: True)


def record(copy, member, version):
    change = Change(b"./db", "file", version, is_database=True)
    copy.relate([change], ITEM)
    entry = Entry(1, (), "", compress([change]), member=member, writers=(Writer("load", ()),))
    copy.note_recorded(entry)
    return entry


def test_equal_contents_on_two_members_are_not_one_history():
    a, b = (CopyState("", member) for member in "ab")
    entries = [record(a, "a", b"one row"), record(b, "b", b"one row"), record(b, "b", b"two rows")]
    for entry in entries:
        b.read(entry)
    (tips,) = b.conflicts(JOIN)
    assert [tip.member for tip in tips] == ["a", "b"]
