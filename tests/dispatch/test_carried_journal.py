"""The ordering of file versions between copies that exchange journal entries."""

from graft.service.carried_files.journal import TOOL, TOOL_VERSION, Change, CopyState, Entry, Reader, Writer, compress

ITEM = Reader((), follows=lambda writer: False)
JOIN = Reader((), follows=lambda writer: True)


def record(copy, member, version):
    return record_change(copy, member, Change(b"./db", "file", version, is_database=True))


def record_change(copy, member, change):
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


def test_writing_again_in_a_tool_directory_does_not_supersede_that_of_another_member():
    def install(copy, member):
        return record_change(copy, member, Change(b"./node_modules", "opaque", TOOL_VERSION, problem=TOOL))

    a, b = (CopyState("", member) for member in "ab")
    for entry in [install(b, "b"), install(a, "a")]:
        b.read(entry)
    b.read(install(b, "b"))
    (tips,) = b.tool_conflicts(JOIN)
    assert [tip.member for tip in tips] == ["a", "b"]
