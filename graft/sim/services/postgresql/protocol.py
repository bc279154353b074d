"""The proxy's side of a PostgreSQL connection, in which each commit that has written is an effect.

Before a commit, the server is asked whether the transaction has an id, which it gets with its first write. Only those
commits are numbered, because drivers send a varying number of other requests. The moment before a commit is reached in
three ways:

- A COMMIT statement is held back.
- In the extended protocol, Sync commits whatever ran outside a transaction block, so it is held back too.
- A simple query outside a block would commit by itself, so it is wrapped in BEGIN and COMMIT.

Requests are collected until the client asks for a response. It is therefore waiting whenever its task is paused or
crashed, even in a pipeline.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from graft.sim.flow.task_faults import COMMIT, READ, WRITE
from graft.sim.services.links import Link, Verdict
from graft.sim.services.postgresql import messages
from graft.sim.services.postgresql.backend import CRASHED, Backend
from graft.sim.services.postgresql.messages import FAILED, IDLE, IN_TRANSACTION, Message
from graft.sim.services.postgresql.state import PostgresqlDatabase
from graft.sim.services.postgresql.statements import CONTROL, Role, Statement, split_statements

HAS_WRITTEN: Final = b"select pg_catalog.txid_current_if_assigned() is not null"
SYNTAX_ERROR: Final = Message(messages.PARSE, b"graft_sim_error\0abort the transaction\0" + bytes(2))
"""A request that makes the server abort the transaction, so that its state matches the error that the client gets."""

_AWAITED: Final = (messages.QUERY, messages.SYNC, messages.FLUSH, messages.FUNCTION_CALL, messages.TERMINATE)
_UNSOLICITED: Final = (messages.NOTIFICATION, messages.PARAMETER_STATUS)
_UNKNOWN: Final = Statement(b"", (), Role.DATA)  # such as one that was prepared with PREPARE


class PostgresqlProtocol:
    """A `graft.sim.services.links.WireProtocol`."""

    def __init__(self, link: Link, database: PostgresqlDatabase) -> None:
        self.backend = Backend(link, database)
        self._link = link
        self._database = database
        self._input = bytearray()
        self._requests = deque[Message]()
        self._unsent: list[Message] = []
        self._output: list[Message] = []
        self._statements: dict[bytes, Statement] = {}
        self._portals: dict[bytes, Statement] = {}
        self._prepared: dict[bytes, tuple[Message, int]] = {}  # each named Parse, and the number of resets before it
        self._status = IDLE
        self._begin = b"begin"  # the statement that started the client's transaction
        self._has_failed = False  # everything is skipped until the next Sync, or the end of a simple query
        self._is_implicit = False  # a statement has run outside a transaction block, and is not committed
        self._has_paused = False  # for the current requests
        self._is_copying = False
        self._is_used = False  # since the last release
        self._keeps_temporary = False  # an import has created temporary objects

    def serve(self) -> None:
        try:
            if self._start():
                while self._handle_requests():
                    self._respond()
        finally:
            self.backend.close()
            self._let_peers_catch_up()

    def release(self) -> None:
        if self._is_copying:  # the client could not follow
            self.backend.close()
            self._link.cut()
        elif self._is_used:
            # A driver that believes it is in a transaction sends no BEGIN, so it gets a new, empty one.
            begin = [self._begin] if self._status != IDLE else []
            cleanup = b"select pg_catalog.pg_advisory_unlock_all()" + b"; discard temp" * (not self._keeps_temporary)
            queries = [messages.query(sql) for sql in (b"rollback", cleanup, *begin)]
            self.backend.send([SYNTAX_ERROR, Message(messages.SYNC), *queries])
            for _ in range(1 + len(queries)):
                while (response := self.backend.receive()).kind != messages.READY:
                    pass
            self._status = response.body
            self._has_failed = self._is_implicit = self._is_used = False
        self._let_peers_catch_up()

    # The client

    def _receive(self, *, has_kind: bool = True) -> Message:
        while (message := messages.take_message(self._input, has_kind=has_kind)) is None:
            is_idle = bool(self.backend.key) and not self._is_copying
            if not (is_idle and self.backend.has_unread) and (data := self._link.receive(or_upstream=is_idle)):
                self._input += data
            elif is_idle:
                self._link.send(self.backend.receive().encode())
        return message

    def _respond(self) -> None:
        self._let_peers_catch_up()
        data = b"".join(message.encode() for message in self._output)
        self._output.clear()
        self._link.send(data)

    def _peers(self) -> list[Backend]:
        return [peer.protocol.backend for peer in self._link.peers() if isinstance(peer.protocol, PostgresqlProtocol)]

    def _let_peers_catch_up(self) -> None:
        """Let the statements that this session has unblocked finish, so that they do not race with its next one."""
        for backend in self._peers():
            backend.catch_up()

    # The start of a connection

    def _start(self) -> bool:
        """Relay the startup and authentication, and return whether queries follow."""
        startup = self._receive(has_kind=False)
        while (code := int.from_bytes(startup.body[:4])) in messages.ENCRYPTION_REQUESTS:
            self._link.send(b"N")
            startup = self._receive(has_kind=False)
        if code == messages.CANCEL_REQUEST:
            self._cancel(startup)
            return False
        fields = startup.body[4:].split(b"\0")
        parameters = dict(zip(fields[::2], fields[1::2], strict=False))
        if parameters.get(b"database") != self._database.name.encode() or b"replication" in parameters:
            text = f"a simulation admits only ordinary connections to the database in {self._link.variable}"
            self._link.send(messages.error("3D000", text, "FATAL").encode())
            return False
        self.backend.send([startup])
        return self._authenticate()

    def _authenticate(self) -> bool:
        key = b""
        while True:
            response = self.backend.receive()
            self._output.append(response)
            if response.kind == messages.BACKEND_KEY:
                key = response.body
            elif response.kind in (messages.READY, messages.ERROR):
                self.backend.key = key
                self._respond()
                return response.kind == messages.READY
            elif response.is_challenge:
                self._respond()
                self.backend.send([self._receive()])

    def _cancel(self, request: Message) -> None:
        for target in self._peers():
            if target.key == request.body[4:]:
                self.backend.send([request])
                self.backend.close()
                target.await_cancellation()

    # Requests

    def _handle_requests(self) -> bool:
        """Handle the requests up to one whose response the client waits for. Return False if it has said goodbye."""
        while not self._requests or self._requests[-1].kind not in _AWAITED:
            self._requests.append(self._receive())
        self._is_used = True
        self._has_paused = False
        while self._requests:
            request = self._requests.popleft()
            if request.kind == messages.TERMINATE:
                self.backend.send([request])
                return False
            if request.kind == messages.SYNC:
                self._sync(request)
            elif not self._has_failed:
                self._handle(request)
        return True

    def _handle(self, request: Message) -> None:
        if request.kind == messages.QUERY:
            self._query(request.strings(1)[0])
        elif request.kind == messages.FUNCTION_CALL:  # large objects, which work only in a transaction block
            self._simple_request(_UNKNOWN, request)
            self._finish_query()
        elif request.kind == messages.EXECUTE:
            self._execute(self._portals.get(request.strings(1)[0], _UNKNOWN), request)
        elif request.kind == messages.FLUSH:
            self._exchange()
        elif request.kind in messages.LAST_RESPONSES:
            self._note_name(request)
            if not self._has_failed:
                self._unsent.append(request)

    def _note_name(self, request: Message) -> None:
        if request.kind == messages.PARSE:
            name, sql = request.strings(2)
            self._statements[name] = split_statements(sql)[0]
            if name:
                self._prepared[name] = (request, self._database.resets)
        elif request.kind == messages.BIND:
            portal, name = request.strings(2)
            self._portals[portal] = self._statements.get(name, _UNKNOWN)
            self._prepare_again(name)
        elif request.kind == messages.CLOSE:
            names = self._statements if request.body.startswith(b"S") else self._portals
            names.pop(request.body[1:-1], None)
            if names is self._statements:
                self._prepared.pop(request.body[1:-1], None)

    def _prepare_again(self, name: bytes) -> None:
        """Replace a statement that the driver prepared before a reset, which has given the types new OIDs."""
        parse, resets = self._prepared.get(name, (None, 0))
        if parse is None or resets == self._database.resets:
            return
        self._exchange()
        if not self._has_failed:
            self._exchange_unseen(Message(messages.CLOSE, b"S" + name + b"\0"), parse)
        if not self._has_failed:
            self._prepared[name] = (parse, self._database.resets)

    def _sync(self, request: Message) -> None:
        self._exchange()
        verdict = self._before_commit(is_simple=False) if self._is_implicit else Verdict.PROCEED
        end = len(self._output)
        if verdict is Verdict.CRASH_BEFORE:
            self._exchange(SYNTAX_ERROR)
        self._exchange(request)
        if verdict is not Verdict.PROCEED:
            # An error in response to Sync would leave psycopg's pipeline unusable, so the last statement gets it. If
            # the client has already seen that succeed, the task is stopped at its next line.
            del self._output[end:]
            kinds = [message.kind for message in self._output]
            if messages.COMMAND_COMPLETE in kinds:
                self._output[len(kinds) - 1 - kinds[::-1].index(messages.COMMAND_COMPLETE) :] = [CRASHED]
        self._finish_query()

    def _finish_query(self) -> None:
        self._has_failed = self._is_implicit = False
        self._output.append(Message(messages.READY, self._status))

    def _is_refused(self, statement: Statement) -> bool:
        """Return whether a statement would outlast the simulation's database."""
        return statement.role is Role.SERVER_WIDE or (statement.changes_roles and not self._database.has_private_server)

    def _query(self, sql: bytes) -> None:
        statements = split_statements(sql)
        if len(statements) > 1 and not any(part.role in CONTROL or self._is_refused(part) for part in statements):
            role = Role.SESSION if all(part.role is Role.SESSION for part in statements) else Role.DATA
            statements = [Statement(sql, tuple(word for part in statements for word in part.words), role)]
        self._exchange()
        if self._has_failed:  # the server skips it too
            return
        if self._is_implicit:  # the query continues the transaction of earlier requests, and ends it
            self._run_own(b"begin", is_simple=True)
        for statement in statements:
            if not self._has_failed:
                self._simple_request(statement, messages.query(statement.sql))
        if self._is_implicit:
            start = len(self._output)
            verdict = self._before_commit(is_simple=True)
            has_failed = self._has_failed
            self._run_own(b"rollback" if has_failed or verdict is Verdict.CRASH_BEFORE else b"commit", is_simple=True)
            if verdict is not Verdict.PROCEED and not self._has_failed:
                self._output.append(CRASHED)
            # The server commits before it reports that the last statement is complete.
            has_error = any(message.kind == messages.ERROR for message in self._output[start:])
            if has_error and start and self._output[start - 1].kind == messages.COMMAND_COMPLETE:
                del self._output[start - 1]
        self._finish_query()

    def _simple_request(self, statement: Statement, request: Message) -> None:
        if self._status == IDLE and statement.role is Role.DATA:
            self._run_own(b"begin", is_simple=True)
            self._is_implicit = True
        self._execute(statement, request)

    # Statements

    def _execute(self, statement: Statement, request: Message) -> None:
        is_simple = request.kind != messages.EXECUTE
        if statement.uses_tables and not self._has_paused:
            self._has_paused = True
            self._link.pause(READ if statement.words[:1] == ("select",) else WRITE)
        verdict = self._judge(statement, is_simple=is_simple)
        if self._has_failed:
            return
        if self._is_refused(statement):
            name = " ".join(statement.words[:2]).upper()
            self._link.give_up(f"it runs {name}", "a simulation may change only the objects in its own database")
            self._fail(messages.error("42501", f"{name} is not allowed in a simulation"), is_simple=is_simple)
        elif verdict is Verdict.CRASH_BEFORE:
            if statement.role is Role.COMMIT:
                self._run_own(b"rollback", is_simple=is_simple)
                self._status = IDLE
            self._fail(CRASHED, is_simple=is_simple)
        else:
            self._exchange(request)
            self._note_result(statement, is_simple=is_simple)
            if verdict is Verdict.CRASH_AFTER and not self._has_failed:
                self._output.pop()
                self._fail(CRASHED, is_simple=is_simple)

    def _judge(self, statement: Statement, *, is_simple: bool) -> Verdict:
        if statement.role is Role.COMMIT:
            self._exchange()
            return self._before_commit(is_simple=is_simple)
        if self._link.is_dead:
            return Verdict.PROCEED if statement.role in (Role.ROLLBACK, Role.ROLLBACK_TO) else Verdict.CRASH_BEFORE
        if statement.role is Role.SELF_COMMITTING and self._status == IDLE:
            return self._announce()
        return Verdict.PROCEED

    def _before_commit(self, *, is_simple: bool) -> Verdict:
        if self._has_failed or self._status == FAILED:
            return Verdict.PROCEED  # it will roll back
        if not self._link.is_dead and self._link.sender is not None:
            rows = self._run_own(HAS_WRITTEN, is_simple=is_simple)
            if rows and rows[0].body.endswith(b"t"):
                self._link.pause(COMMIT)
                return self._announce()
        return Verdict.CRASH_BEFORE if self._link.is_dead and not self._has_failed else Verdict.PROCEED

    def _announce(self) -> Verdict:
        return self._link.announce(f"commits to {self._link.variable}")

    def _note_result(self, statement: Statement, *, is_simple: bool) -> None:
        """Follow the transaction status, which the server reports only at the end of a pipeline."""
        self._keeps_temporary |= statement.creates_temporary and not self._link.traffic.is_in_run
        if self._has_failed:
            return
        if statement.role is Role.BEGIN:
            self._begin = statement.sql
        if statement.role in CONTROL:
            is_open = statement.role in (Role.BEGIN, Role.ROLLBACK_TO) or statement.is_chained
            self._status = IN_TRANSACTION if is_open else IDLE
            self._is_implicit = False
        elif self._status == IDLE and not is_simple and statement.role is Role.DATA:
            self._is_implicit = True

    def _fail(self, error: Message, *, is_simple: bool = False) -> None:
        """Make the server fail as if the current statement had, and report `error` instead."""
        self._exchange()
        if not self._has_failed:
            self._output.append(error)
            start = len(self._output)
            self._exchange(SYNTAX_ERROR)
            if is_simple:
                self._exchange(Message(messages.SYNC))
            del self._output[start:]

    # The server

    def _run_own(self, sql: bytes, *, is_simple: bool) -> list[Message]:
        """Run a statement of the proxy's, and return its rows."""
        self._exchange()
        return self._exchange_unseen(*([messages.query(sql)] if is_simple else messages.extended_query(sql)))

    def _exchange_unseen(self, *requests: Message) -> list[Message]:
        """Send requests of the proxy's, and return their rows. The client sees only their error, if they have one."""
        start = len(self._output)
        self._exchange(*requests)
        responses = self._output[start:]
        self._output[start:] = [message for message in responses if message.kind in (messages.ERROR, *_UNSOLICITED)]
        return [message for message in responses if message.kind == messages.DATA_ROW]

    def _exchange(self, *requests: Message) -> None:
        """Send the unsent requests and these, and collect their responses."""
        batch = [*self._unsent, *requests]
        self._unsent.clear()
        if not batch:
            return
        ends_with_ready = messages.LAST_RESPONSES[batch[-1].kind] == messages.READY
        self.backend.send(batch if ends_with_ready else [*batch, Message(messages.FLUSH)])
        for request in batch:
            if not self._collect(request):
                return

    def _collect(self, request: Message) -> bool:
        """Collect the responses to a request, and return whether the server will handle the next one."""
        last_kinds = messages.LAST_RESPONSES[request.kind]
        while (response := self.backend.receive()).kind != messages.READY:
            self._output.append(response)
            if response.kind == messages.ERROR:
                self._has_failed = True
                if last_kinds != messages.READY:
                    return False
            elif response.kind == messages.COPY_IN:
                self._copy_in()
            elif response.kind in last_kinds:
                return True
        self._status = response.body
        return True

    def _copy_in(self) -> None:
        self._is_copying = True
        self._respond()
        while self._is_copying:
            request = self._requests.popleft() if self._requests else self._receive()
            self._is_copying = request.kind in (messages.COPY_DATA, messages.FLUSH, messages.SYNC)
            # The server would ignore a Sync too, unless the COPY has already failed.
            if request.kind != messages.SYNC:
                self.backend.send([request] if self._is_copying else [request, Message(messages.FLUSH)])


def open_protocol(link: Link, database: PostgresqlDatabase) -> PostgresqlProtocol:
    return PostgresqlProtocol(link, database)
