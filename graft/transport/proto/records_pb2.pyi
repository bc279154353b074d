from google.protobuf.internal import containers as _containers
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class RunSummary(_message.Message):
    __slots__ = ("run_id", "name", "status", "generation", "started_at", "ended_at", "paused", "reason", "idle", "waiting", "schedule", "scheduled_for", "started_by", "cost", "tolerated", "error_line", "app", "release", "alias", "starter", "awaited_run", "is_parked", "dismissed", "has_notices", "is_queued", "start_nonce", "error_type", "tenant", "problems_digest")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    ENDED_AT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    IDLE_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_FOR_FIELD_NUMBER: _ClassVar[int]
    STARTED_BY_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    TOLERATED_FIELD_NUMBER: _ClassVar[int]
    ERROR_LINE_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    STARTER_FIELD_NUMBER: _ClassVar[int]
    AWAITED_RUN_FIELD_NUMBER: _ClassVar[int]
    IS_PARKED_FIELD_NUMBER: _ClassVar[int]
    DISMISSED_FIELD_NUMBER: _ClassVar[int]
    HAS_NOTICES_FIELD_NUMBER: _ClassVar[int]
    IS_QUEUED_FIELD_NUMBER: _ClassVar[int]
    START_NONCE_FIELD_NUMBER: _ClassVar[int]
    ERROR_TYPE_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    name: str
    status: str
    generation: int
    started_at: int
    ended_at: int
    paused: str
    reason: str
    idle: _containers.RepeatedScalarFieldContainer[int]
    waiting: str
    schedule: str
    scheduled_for: int
    started_by: str
    cost: float
    tolerated: int
    error_line: str
    app: str
    release: str
    alias: str
    starter: str
    awaited_run: str
    is_parked: bool
    dismissed: str
    has_notices: bool
    is_queued: bool
    start_nonce: int
    error_type: str
    tenant: str
    problems_digest: str
    def __init__(self, run_id: _Optional[str] = ..., name: _Optional[str] = ..., status: _Optional[str] = ..., generation: _Optional[int] = ..., started_at: _Optional[int] = ..., ended_at: _Optional[int] = ..., paused: _Optional[str] = ..., reason: _Optional[str] = ..., idle: _Optional[_Iterable[int]] = ..., waiting: _Optional[str] = ..., schedule: _Optional[str] = ..., scheduled_for: _Optional[int] = ..., started_by: _Optional[str] = ..., cost: _Optional[float] = ..., tolerated: _Optional[int] = ..., error_line: _Optional[str] = ..., app: _Optional[str] = ..., release: _Optional[str] = ..., alias: _Optional[str] = ..., starter: _Optional[str] = ..., awaited_run: _Optional[str] = ..., is_parked: bool = ..., dismissed: _Optional[str] = ..., has_notices: bool = ..., is_queued: bool = ..., start_nonce: _Optional[int] = ..., error_type: _Optional[str] = ..., tenant: _Optional[str] = ..., problems_digest: _Optional[str] = ...) -> None: ...

class RunView(_message.Message):
    __slots__ = ("run_id", "name", "status", "generation", "started_at", "ended_at", "paused", "reason", "idle", "waiting", "schedule", "scheduled_for", "started_by", "cost", "tolerated", "error_line", "app", "release", "alias", "starter", "awaited_run", "is_parked", "dismissed", "has_notices", "is_queued", "start_nonce", "error_type", "tenant", "problems_digest", "params", "outputs", "error", "plan", "plan_hash", "flow_base", "steps", "counts", "hooks", "state", "added", "upgrades", "hinted_outputs", "unread_signals", "is_log_empty", "templates", "left_out", "exception", "contested_signal", "notices", "failure_warning", "file_warnings", "stays", "condition_warnings")
    class CountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    ENDED_AT_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    IDLE_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULED_FOR_FIELD_NUMBER: _ClassVar[int]
    STARTED_BY_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    TOLERATED_FIELD_NUMBER: _ClassVar[int]
    ERROR_LINE_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    ALIAS_FIELD_NUMBER: _ClassVar[int]
    STARTER_FIELD_NUMBER: _ClassVar[int]
    AWAITED_RUN_FIELD_NUMBER: _ClassVar[int]
    IS_PARKED_FIELD_NUMBER: _ClassVar[int]
    DISMISSED_FIELD_NUMBER: _ClassVar[int]
    HAS_NOTICES_FIELD_NUMBER: _ClassVar[int]
    IS_QUEUED_FIELD_NUMBER: _ClassVar[int]
    START_NONCE_FIELD_NUMBER: _ClassVar[int]
    ERROR_TYPE_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    PARAMS_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    PLAN_HASH_FIELD_NUMBER: _ClassVar[int]
    FLOW_BASE_FIELD_NUMBER: _ClassVar[int]
    STEPS_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    HOOKS_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    ADDED_FIELD_NUMBER: _ClassVar[int]
    UPGRADES_FIELD_NUMBER: _ClassVar[int]
    HINTED_OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    UNREAD_SIGNALS_FIELD_NUMBER: _ClassVar[int]
    IS_LOG_EMPTY_FIELD_NUMBER: _ClassVar[int]
    TEMPLATES_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    EXCEPTION_FIELD_NUMBER: _ClassVar[int]
    CONTESTED_SIGNAL_FIELD_NUMBER: _ClassVar[int]
    NOTICES_FIELD_NUMBER: _ClassVar[int]
    FAILURE_WARNING_FIELD_NUMBER: _ClassVar[int]
    FILE_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    STAYS_FIELD_NUMBER: _ClassVar[int]
    CONDITION_WARNINGS_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    name: str
    status: str
    generation: int
    started_at: int
    ended_at: int
    paused: str
    reason: str
    idle: _containers.RepeatedScalarFieldContainer[int]
    waiting: str
    schedule: str
    scheduled_for: int
    started_by: str
    cost: float
    tolerated: int
    error_line: str
    app: str
    release: str
    alias: str
    starter: str
    awaited_run: str
    is_parked: bool
    dismissed: str
    has_notices: bool
    is_queued: bool
    start_nonce: int
    error_type: str
    tenant: str
    problems_digest: str
    params: bytes
    outputs: bytes
    error: bytes
    plan: bytes
    plan_hash: str
    flow_base: str
    steps: _containers.RepeatedCompositeFieldContainer[StepView]
    counts: _containers.ScalarMap[str, int]
    hooks: _containers.RepeatedCompositeFieldContainer[RunSummary]
    state: bytes
    added: _containers.RepeatedCompositeFieldContainer[AddedNodes]
    upgrades: int
    hinted_outputs: bytes
    unread_signals: _containers.RepeatedScalarFieldContainer[str]
    is_log_empty: bool
    templates: bytes
    left_out: int
    exception: bytes
    contested_signal: str
    notices: _containers.RepeatedScalarFieldContainer[str]
    failure_warning: str
    file_warnings: _containers.RepeatedScalarFieldContainer[str]
    stays: _containers.RepeatedScalarFieldContainer[str]
    condition_warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, run_id: _Optional[str] = ..., name: _Optional[str] = ..., status: _Optional[str] = ..., generation: _Optional[int] = ..., started_at: _Optional[int] = ..., ended_at: _Optional[int] = ..., paused: _Optional[str] = ..., reason: _Optional[str] = ..., idle: _Optional[_Iterable[int]] = ..., waiting: _Optional[str] = ..., schedule: _Optional[str] = ..., scheduled_for: _Optional[int] = ..., started_by: _Optional[str] = ..., cost: _Optional[float] = ..., tolerated: _Optional[int] = ..., error_line: _Optional[str] = ..., app: _Optional[str] = ..., release: _Optional[str] = ..., alias: _Optional[str] = ..., starter: _Optional[str] = ..., awaited_run: _Optional[str] = ..., is_parked: bool = ..., dismissed: _Optional[str] = ..., has_notices: bool = ..., is_queued: bool = ..., start_nonce: _Optional[int] = ..., error_type: _Optional[str] = ..., tenant: _Optional[str] = ..., problems_digest: _Optional[str] = ..., params: _Optional[bytes] = ..., outputs: _Optional[bytes] = ..., error: _Optional[bytes] = ..., plan: _Optional[bytes] = ..., plan_hash: _Optional[str] = ..., flow_base: _Optional[str] = ..., steps: _Optional[_Iterable[_Union[StepView, _Mapping]]] = ..., counts: _Optional[_Mapping[str, int]] = ..., hooks: _Optional[_Iterable[_Union[RunSummary, _Mapping]]] = ..., state: _Optional[bytes] = ..., added: _Optional[_Iterable[_Union[AddedNodes, _Mapping]]] = ..., upgrades: _Optional[int] = ..., hinted_outputs: _Optional[bytes] = ..., unread_signals: _Optional[_Iterable[str]] = ..., is_log_empty: bool = ..., templates: _Optional[bytes] = ..., left_out: _Optional[int] = ..., exception: _Optional[bytes] = ..., contested_signal: _Optional[str] = ..., notices: _Optional[_Iterable[str]] = ..., failure_warning: _Optional[str] = ..., file_warnings: _Optional[_Iterable[str]] = ..., stays: _Optional[_Iterable[str]] = ..., condition_warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class AddedNodes(_message.Message):
    __slots__ = ("path", "plan")
    PATH_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    path: str
    plan: bytes
    def __init__(self, path: _Optional[str] = ..., plan: _Optional[bytes] = ...) -> None: ...

class StepView(_message.Message):
    __slots__ = ("path", "node", "kind", "status", "attempt", "started_at", "ended_at", "error", "reason", "has_out", "children", "map_total", "map_done", "member", "due_at", "item", "rounds", "left_out", "cost", "placement", "call", "other_run", "parks_run", "is_unresolved", "is_confirmed", "release")
    PATH_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    ENDED_AT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    HAS_OUT_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    MAP_TOTAL_FIELD_NUMBER: _ClassVar[int]
    MAP_DONE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_FIELD_NUMBER: _ClassVar[int]
    ITEM_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    LEFT_OUT_FIELD_NUMBER: _ClassVar[int]
    COST_FIELD_NUMBER: _ClassVar[int]
    PLACEMENT_FIELD_NUMBER: _ClassVar[int]
    CALL_FIELD_NUMBER: _ClassVar[int]
    OTHER_RUN_FIELD_NUMBER: _ClassVar[int]
    PARKS_RUN_FIELD_NUMBER: _ClassVar[int]
    IS_UNRESOLVED_FIELD_NUMBER: _ClassVar[int]
    IS_CONFIRMED_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    path: str
    node: str
    kind: str
    status: str
    attempt: int
    started_at: int
    ended_at: int
    error: bytes
    reason: str
    has_out: bool
    children: _containers.RepeatedCompositeFieldContainer[StepView]
    map_total: int
    map_done: int
    member: str
    due_at: int
    item: str
    rounds: int
    left_out: int
    cost: float
    placement: str
    call: CallView
    other_run: str
    parks_run: bool
    is_unresolved: bool
    is_confirmed: bool
    release: str
    def __init__(self, path: _Optional[str] = ..., node: _Optional[str] = ..., kind: _Optional[str] = ..., status: _Optional[str] = ..., attempt: _Optional[int] = ..., started_at: _Optional[int] = ..., ended_at: _Optional[int] = ..., error: _Optional[bytes] = ..., reason: _Optional[str] = ..., has_out: bool = ..., children: _Optional[_Iterable[_Union[StepView, _Mapping]]] = ..., map_total: _Optional[int] = ..., map_done: _Optional[int] = ..., member: _Optional[str] = ..., due_at: _Optional[int] = ..., item: _Optional[str] = ..., rounds: _Optional[int] = ..., left_out: _Optional[int] = ..., cost: _Optional[float] = ..., placement: _Optional[str] = ..., call: _Optional[_Union[CallView, _Mapping]] = ..., other_run: _Optional[str] = ..., parks_run: bool = ..., is_unresolved: bool = ..., is_confirmed: bool = ..., release: _Optional[str] = ...) -> None: ...

class StepResult(_message.Message):
    __slots__ = ("status", "out", "items", "inputs", "why_ran", "gave", "dependencies", "note")
    class DependenciesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    STATUS_FIELD_NUMBER: _ClassVar[int]
    OUT_FIELD_NUMBER: _ClassVar[int]
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    INPUTS_FIELD_NUMBER: _ClassVar[int]
    WHY_RAN_FIELD_NUMBER: _ClassVar[int]
    GAVE_FIELD_NUMBER: _ClassVar[int]
    DEPENDENCIES_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    status: str
    out: bytes
    items: MapView
    inputs: Inputs
    why_ran: str
    gave: bytes
    dependencies: _containers.ScalarMap[str, str]
    note: str
    def __init__(self, status: _Optional[str] = ..., out: _Optional[bytes] = ..., items: _Optional[_Union[MapView, _Mapping]] = ..., inputs: _Optional[_Union[Inputs, _Mapping]] = ..., why_ran: _Optional[str] = ..., gave: _Optional[bytes] = ..., dependencies: _Optional[_Mapping[str, str]] = ..., note: _Optional[str] = ...) -> None: ...

class StepProgress(_message.Message):
    __slots__ = ("path", "text", "at")
    PATH_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    path: str
    text: str
    at: int
    def __init__(self, path: _Optional[str] = ..., text: _Optional[str] = ..., at: _Optional[int] = ...) -> None: ...

class Inputs(_message.Message):
    __slots__ = ("values", "unknown")
    class UnknownEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    VALUES_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    values: bytes
    unknown: _containers.ScalarMap[str, str]
    def __init__(self, values: _Optional[bytes] = ..., unknown: _Optional[_Mapping[str, str]] = ...) -> None: ...

class MapView(_message.Message):
    __slots__ = ("total", "names")
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    total: int
    names: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, total: _Optional[int] = ..., names: _Optional[_Iterable[str]] = ...) -> None: ...

class EventView(_message.Message):
    __slots__ = ("seq", "run_id", "at", "path", "what", "reason", "attempt")
    SEQ_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    WHAT_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    seq: int
    run_id: str
    at: int
    path: str
    what: str
    reason: str
    attempt: int
    def __init__(self, seq: _Optional[int] = ..., run_id: _Optional[str] = ..., at: _Optional[int] = ..., path: _Optional[str] = ..., what: _Optional[str] = ..., reason: _Optional[str] = ..., attempt: _Optional[int] = ...) -> None: ...

class LogLine(_message.Message):
    __slots__ = ("time", "path", "attempt", "stream", "text", "continues", "member")
    TIME_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    STREAM_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    CONTINUES_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    time: str
    path: str
    attempt: int
    stream: str
    text: str
    continues: bool
    member: str
    def __init__(self, time: _Optional[str] = ..., path: _Optional[str] = ..., attempt: _Optional[int] = ..., stream: _Optional[str] = ..., text: _Optional[str] = ..., continues: bool = ..., member: _Optional[str] = ...) -> None: ...

class ClusterStatus(_message.Message):
    __slots__ = ("cluster", "member", "role", "leader", "term", "first_index", "last_index", "commit", "applied", "state_hash", "cluster_version", "store_used_bytes", "store_quota_bytes", "has_quorum", "graft_version", "live_runs", "warnings", "metrics", "final_file_bytes")
    class MetricsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: float
        def __init__(self, key: _Optional[str] = ..., value: _Optional[float] = ...) -> None: ...
    CLUSTER_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    LEADER_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    FIRST_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_FIELD_NUMBER: _ClassVar[int]
    APPLIED_FIELD_NUMBER: _ClassVar[int]
    STATE_HASH_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_VERSION_FIELD_NUMBER: _ClassVar[int]
    STORE_USED_BYTES_FIELD_NUMBER: _ClassVar[int]
    STORE_QUOTA_BYTES_FIELD_NUMBER: _ClassVar[int]
    HAS_QUORUM_FIELD_NUMBER: _ClassVar[int]
    GRAFT_VERSION_FIELD_NUMBER: _ClassVar[int]
    LIVE_RUNS_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    METRICS_FIELD_NUMBER: _ClassVar[int]
    FINAL_FILE_BYTES_FIELD_NUMBER: _ClassVar[int]
    cluster: str
    member: str
    role: str
    leader: str
    term: int
    first_index: int
    last_index: int
    commit: int
    applied: int
    state_hash: int
    cluster_version: int
    store_used_bytes: int
    store_quota_bytes: int
    has_quorum: bool
    graft_version: str
    live_runs: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    metrics: _containers.ScalarMap[str, float]
    final_file_bytes: int
    def __init__(self, cluster: _Optional[str] = ..., member: _Optional[str] = ..., role: _Optional[str] = ..., leader: _Optional[str] = ..., term: _Optional[int] = ..., first_index: _Optional[int] = ..., last_index: _Optional[int] = ..., commit: _Optional[int] = ..., applied: _Optional[int] = ..., state_hash: _Optional[int] = ..., cluster_version: _Optional[int] = ..., store_used_bytes: _Optional[int] = ..., store_quota_bytes: _Optional[int] = ..., has_quorum: bool = ..., graft_version: _Optional[str] = ..., live_runs: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., metrics: _Optional[_Mapping[str, float]] = ..., final_file_bytes: _Optional[int] = ...) -> None: ...

class MemberView(_message.Message):
    __slots__ = ("id", "incarnation", "role", "address", "live", "draining", "labels", "node_types", "zone", "slots", "used", "match", "version", "unknown", "heard_seconds", "resources", "taken", "executors", "region", "hourly_cost", "lag_entries", "lag_seconds", "missing_files", "host_failure")
    class LabelsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    class SlotsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class UsedEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class ResourcesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class TakenEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ID_FIELD_NUMBER: _ClassVar[int]
    INCARNATION_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LIVE_FIELD_NUMBER: _ClassVar[int]
    DRAINING_FIELD_NUMBER: _ClassVar[int]
    LABELS_FIELD_NUMBER: _ClassVar[int]
    NODE_TYPES_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    SLOTS_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    MATCH_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    UNKNOWN_FIELD_NUMBER: _ClassVar[int]
    HEARD_SECONDS_FIELD_NUMBER: _ClassVar[int]
    RESOURCES_FIELD_NUMBER: _ClassVar[int]
    TAKEN_FIELD_NUMBER: _ClassVar[int]
    EXECUTORS_FIELD_NUMBER: _ClassVar[int]
    REGION_FIELD_NUMBER: _ClassVar[int]
    HOURLY_COST_FIELD_NUMBER: _ClassVar[int]
    LAG_ENTRIES_FIELD_NUMBER: _ClassVar[int]
    LAG_SECONDS_FIELD_NUMBER: _ClassVar[int]
    MISSING_FILES_FIELD_NUMBER: _ClassVar[int]
    HOST_FAILURE_FIELD_NUMBER: _ClassVar[int]
    id: str
    incarnation: int
    role: str
    address: str
    live: bool
    draining: bool
    labels: _containers.ScalarMap[str, str]
    node_types: _containers.RepeatedScalarFieldContainer[str]
    zone: str
    slots: _containers.ScalarMap[str, int]
    used: _containers.ScalarMap[str, int]
    match: int
    version: int
    unknown: bool
    heard_seconds: float
    resources: _containers.ScalarMap[str, int]
    taken: _containers.ScalarMap[str, int]
    executors: _containers.RepeatedScalarFieldContainer[str]
    region: str
    hourly_cost: float
    lag_entries: int
    lag_seconds: float
    missing_files: int
    host_failure: str
    def __init__(self, id: _Optional[str] = ..., incarnation: _Optional[int] = ..., role: _Optional[str] = ..., address: _Optional[str] = ..., live: bool = ..., draining: bool = ..., labels: _Optional[_Mapping[str, str]] = ..., node_types: _Optional[_Iterable[str]] = ..., zone: _Optional[str] = ..., slots: _Optional[_Mapping[str, int]] = ..., used: _Optional[_Mapping[str, int]] = ..., match: _Optional[int] = ..., version: _Optional[int] = ..., unknown: bool = ..., heard_seconds: _Optional[float] = ..., resources: _Optional[_Mapping[str, int]] = ..., taken: _Optional[_Mapping[str, int]] = ..., executors: _Optional[_Iterable[str]] = ..., region: _Optional[str] = ..., hourly_cost: _Optional[float] = ..., lag_entries: _Optional[int] = ..., lag_seconds: _Optional[float] = ..., missing_files: _Optional[int] = ..., host_failure: _Optional[str] = ...) -> None: ...

class ChangeResult(_message.Message):
    __slots__ = ("index", "text")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    index: int
    text: str
    def __init__(self, index: _Optional[int] = ..., text: _Optional[str] = ...) -> None: ...

class KeyStatus(_message.Message):
    __slots__ = ("member", "master_key", "data_key", "key_count", "created_at")
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    MASTER_KEY_FIELD_NUMBER: _ClassVar[int]
    DATA_KEY_FIELD_NUMBER: _ClassVar[int]
    KEY_COUNT_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    member: str
    master_key: str
    data_key: str
    key_count: int
    created_at: int
    def __init__(self, member: _Optional[str] = ..., master_key: _Optional[str] = ..., data_key: _Optional[str] = ..., key_count: _Optional[int] = ..., created_at: _Optional[int] = ...) -> None: ...

class FailoverProgress(_message.Message):
    __slots__ = ("is_done", "text")
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    TEXT_FIELD_NUMBER: _ClassVar[int]
    is_done: bool
    text: str
    def __init__(self, is_done: bool = ..., text: _Optional[str] = ...) -> None: ...

class RegionLoss(_message.Message):
    __slots__ = ("region", "members", "quorum", "blobs", "notes")
    REGION_FIELD_NUMBER: _ClassVar[int]
    MEMBERS_FIELD_NUMBER: _ClassVar[int]
    QUORUM_FIELD_NUMBER: _ClassVar[int]
    BLOBS_FIELD_NUMBER: _ClassVar[int]
    NOTES_FIELD_NUMBER: _ClassVar[int]
    region: str
    members: _containers.RepeatedScalarFieldContainer[str]
    quorum: str
    blobs: str
    notes: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, region: _Optional[str] = ..., members: _Optional[_Iterable[str]] = ..., quorum: _Optional[str] = ..., blobs: _Optional[str] = ..., notes: _Optional[_Iterable[str]] = ...) -> None: ...

class RegionReport(_message.Message):
    __slots__ = ("leader_region", "losses")
    LEADER_REGION_FIELD_NUMBER: _ClassVar[int]
    LOSSES_FIELD_NUMBER: _ClassVar[int]
    leader_region: str
    losses: _containers.RepeatedCompositeFieldContainer[RegionLoss]
    def __init__(self, leader_region: _Optional[str] = ..., losses: _Optional[_Iterable[_Union[RegionLoss, _Mapping]]] = ...) -> None: ...

class ResourceView(_message.Message):
    __slots__ = ("kind", "name", "limit", "used", "waiting", "rate", "holders")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    USED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    RATE_FIELD_NUMBER: _ClassVar[int]
    HOLDERS_FIELD_NUMBER: _ClassVar[int]
    kind: str
    name: str
    limit: int
    used: int
    waiting: int
    rate: str
    holders: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, kind: _Optional[str] = ..., name: _Optional[str] = ..., limit: _Optional[int] = ..., used: _Optional[int] = ..., waiting: _Optional[int] = ..., rate: _Optional[str] = ..., holders: _Optional[_Iterable[str]] = ...) -> None: ...

class QueueView(_message.Message):
    __slots__ = ("flow", "app", "queued", "running", "waiting", "oldest_queued_at", "period_ms", "started", "succeeded", "failed", "cancelled", "parked", "unserved")
    FLOW_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    QUEUED_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    OLDEST_QUEUED_AT_FIELD_NUMBER: _ClassVar[int]
    PERIOD_MS_FIELD_NUMBER: _ClassVar[int]
    STARTED_FIELD_NUMBER: _ClassVar[int]
    SUCCEEDED_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_FIELD_NUMBER: _ClassVar[int]
    PARKED_FIELD_NUMBER: _ClassVar[int]
    UNSERVED_FIELD_NUMBER: _ClassVar[int]
    flow: str
    app: str
    queued: int
    running: int
    waiting: int
    oldest_queued_at: int
    period_ms: int
    started: int
    succeeded: int
    failed: int
    cancelled: int
    parked: int
    unserved: int
    def __init__(self, flow: _Optional[str] = ..., app: _Optional[str] = ..., queued: _Optional[int] = ..., running: _Optional[int] = ..., waiting: _Optional[int] = ..., oldest_queued_at: _Optional[int] = ..., period_ms: _Optional[int] = ..., started: _Optional[int] = ..., succeeded: _Optional[int] = ..., failed: _Optional[int] = ..., cancelled: _Optional[int] = ..., parked: _Optional[int] = ..., unserved: _Optional[int] = ...) -> None: ...

class NamedQueueView(_message.Message):
    __slots__ = ("app", "name", "length", "running", "oldest_queued_at", "workers", "paused", "paused_at", "pause_note", "lacks_worker")
    APP_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    LENGTH_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    OLDEST_QUEUED_AT_FIELD_NUMBER: _ClassVar[int]
    WORKERS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    PAUSED_AT_FIELD_NUMBER: _ClassVar[int]
    PAUSE_NOTE_FIELD_NUMBER: _ClassVar[int]
    LACKS_WORKER_FIELD_NUMBER: _ClassVar[int]
    app: str
    name: str
    length: int
    running: int
    oldest_queued_at: int
    workers: int
    paused: bool
    paused_at: int
    pause_note: str
    lacks_worker: bool
    def __init__(self, app: _Optional[str] = ..., name: _Optional[str] = ..., length: _Optional[int] = ..., running: _Optional[int] = ..., oldest_queued_at: _Optional[int] = ..., workers: _Optional[int] = ..., paused: bool = ..., paused_at: _Optional[int] = ..., pause_note: _Optional[str] = ..., lacks_worker: bool = ...) -> None: ...

class TokenView(_message.Message):
    __slots__ = ("id", "user", "roles", "created_at", "expires_at", "created_by", "is_session", "is_suspended")
    ID_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    CREATED_AT_FIELD_NUMBER: _ClassVar[int]
    EXPIRES_AT_FIELD_NUMBER: _ClassVar[int]
    CREATED_BY_FIELD_NUMBER: _ClassVar[int]
    IS_SESSION_FIELD_NUMBER: _ClassVar[int]
    IS_SUSPENDED_FIELD_NUMBER: _ClassVar[int]
    id: str
    user: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    created_at: int
    expires_at: int
    created_by: str
    is_session: bool
    is_suspended: bool
    def __init__(self, id: _Optional[str] = ..., user: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., created_at: _Optional[int] = ..., expires_at: _Optional[int] = ..., created_by: _Optional[str] = ..., is_session: bool = ..., is_suspended: bool = ...) -> None: ...

class Receipt(_message.Message):
    __slots__ = ("fingerprint", "request_id", "response")
    FINGERPRINT_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    RESPONSE_FIELD_NUMBER: _ClassVar[int]
    fingerprint: str
    request_id: str
    response: bytes
    def __init__(self, fingerprint: _Optional[str] = ..., request_id: _Optional[str] = ..., response: _Optional[bytes] = ...) -> None: ...

class OutlineQuery(_message.Message):
    __slots__ = ("run_id", "path", "at", "with_items", "brief")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    WITH_ITEMS_FIELD_NUMBER: _ClassVar[int]
    BRIEF_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    path: str
    at: int
    with_items: bool
    brief: bool
    def __init__(self, run_id: _Optional[str] = ..., path: _Optional[str] = ..., at: _Optional[int] = ..., with_items: bool = ..., brief: bool = ...) -> None: ...

class ItemQuery(_message.Message):
    __slots__ = ("run_id", "path", "at", "status", "search", "start", "limit", "slowest")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    AT_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    SLOWEST_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    path: str
    at: int
    status: str
    search: str
    start: int
    limit: int
    slowest: bool
    def __init__(self, run_id: _Optional[str] = ..., path: _Optional[str] = ..., at: _Optional[int] = ..., status: _Optional[str] = ..., search: _Optional[str] = ..., start: _Optional[int] = ..., limit: _Optional[int] = ..., slowest: bool = ...) -> None: ...

class CallQuery(_message.Message):
    __slots__ = ("run_id", "path", "search", "failed", "start", "end", "before", "after", "limit", "step")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    FAILED_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    BEFORE_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    path: str
    search: str
    failed: bool
    start: int
    end: int
    before: int
    after: int
    limit: int
    step: str
    def __init__(self, run_id: _Optional[str] = ..., path: _Optional[str] = ..., search: _Optional[str] = ..., failed: bool = ..., start: _Optional[int] = ..., end: _Optional[int] = ..., before: _Optional[int] = ..., after: _Optional[int] = ..., limit: _Optional[int] = ..., step: _Optional[str] = ...) -> None: ...

class EventQuery(_message.Message):
    __slots__ = ("run_id", "paths", "what", "search", "cursor", "reverse", "limit")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATHS_FIELD_NUMBER: _ClassVar[int]
    WHAT_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    CURSOR_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    paths: _containers.RepeatedScalarFieldContainer[str]
    what: str
    search: str
    cursor: int
    reverse: bool
    limit: int
    def __init__(self, run_id: _Optional[str] = ..., paths: _Optional[_Iterable[str]] = ..., what: _Optional[str] = ..., search: _Optional[str] = ..., cursor: _Optional[int] = ..., reverse: bool = ..., limit: _Optional[int] = ...) -> None: ...

class SampleQuery(_message.Message):
    __slots__ = ("run_id", "limit")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    limit: int
    def __init__(self, run_id: _Optional[str] = ..., limit: _Optional[int] = ...) -> None: ...

class AssessmentQuery(_message.Message):
    __slots__ = ("run_id",)
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    def __init__(self, run_id: _Optional[str] = ...) -> None: ...

class RetryQuery(_message.Message):
    __slots__ = ("run_id", "path", "stale", "plan", "keep", "nodes", "release", "repeat")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    STALE_FIELD_NUMBER: _ClassVar[int]
    PLAN_FIELD_NUMBER: _ClassVar[int]
    KEEP_FIELD_NUMBER: _ClassVar[int]
    NODES_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    REPEAT_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    path: str
    stale: _containers.RepeatedScalarFieldContainer[str]
    plan: bytes
    keep: _containers.RepeatedScalarFieldContainer[str]
    nodes: _containers.RepeatedScalarFieldContainer[str]
    release: str
    repeat: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, run_id: _Optional[str] = ..., path: _Optional[str] = ..., stale: _Optional[_Iterable[str]] = ..., plan: _Optional[bytes] = ..., keep: _Optional[_Iterable[str]] = ..., nodes: _Optional[_Iterable[str]] = ..., release: _Optional[str] = ..., repeat: _Optional[_Iterable[str]] = ...) -> None: ...

class RequestQuery(_message.Message):
    __slots__ = ("run_id", "id", "below", "limit")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    ID_FIELD_NUMBER: _ClassVar[int]
    BELOW_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    id: str
    below: _containers.RepeatedScalarFieldContainer[int]
    limit: int
    def __init__(self, run_id: _Optional[str] = ..., id: _Optional[str] = ..., below: _Optional[_Iterable[int]] = ..., limit: _Optional[int] = ...) -> None: ...

class StartedQuery(_message.Message):
    __slots__ = ("run_id", "below", "limit")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    BELOW_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    below: int
    limit: int
    def __init__(self, run_id: _Optional[str] = ..., below: _Optional[int] = ..., limit: _Optional[int] = ...) -> None: ...

class FootprintQuery(_message.Message):
    __slots__ = ("run_id", "start")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    start: int
    def __init__(self, run_id: _Optional[str] = ..., start: _Optional[int] = ...) -> None: ...

class RunOutline(_message.Message):
    __slots__ = ("view", "seq", "counts", "collapsed", "is_truncated", "artifacts")
    VIEW_FIELD_NUMBER: _ClassVar[int]
    SEQ_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    COLLAPSED_FIELD_NUMBER: _ClassVar[int]
    IS_TRUNCATED_FIELD_NUMBER: _ClassVar[int]
    ARTIFACTS_FIELD_NUMBER: _ClassVar[int]
    view: RunView
    seq: int
    counts: _containers.RepeatedCompositeFieldContainer[ItemCounts]
    collapsed: _containers.RepeatedScalarFieldContainer[str]
    is_truncated: bool
    artifacts: _containers.RepeatedCompositeFieldContainer[ArtifactView]
    def __init__(self, view: _Optional[_Union[RunView, _Mapping]] = ..., seq: _Optional[int] = ..., counts: _Optional[_Iterable[_Union[ItemCounts, _Mapping]]] = ..., collapsed: _Optional[_Iterable[str]] = ..., is_truncated: bool = ..., artifacts: _Optional[_Iterable[_Union[ArtifactView, _Mapping]]] = ...) -> None: ...

class ItemCounts(_message.Message):
    __slots__ = ("path", "counts")
    class CountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    PATH_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    path: str
    counts: _containers.ScalarMap[str, int]
    def __init__(self, path: _Optional[str] = ..., counts: _Optional[_Mapping[str, int]] = ...) -> None: ...

class ItemSlice(_message.Message):
    __slots__ = ("steps", "next", "undone")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    UNDONE_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[StepView]
    next: int
    undone: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, steps: _Optional[_Iterable[_Union[StepView, _Mapping]]] = ..., next: _Optional[int] = ..., undone: _Optional[_Iterable[str]] = ...) -> None: ...

class EventSlice(_message.Message):
    __slots__ = ("events", "has_more", "total")
    EVENTS_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    events: _containers.RepeatedCompositeFieldContainer[EventView]
    has_more: bool
    total: int
    def __init__(self, events: _Optional[_Iterable[_Union[EventView, _Mapping]]] = ..., has_more: bool = ..., total: _Optional[int] = ...) -> None: ...

class CallSlice(_message.Message):
    __slots__ = ("entries", "earlier", "later", "total", "counts", "failures", "restarts", "current", "has_continued")
    class CountsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    EARLIER_FIELD_NUMBER: _ClassVar[int]
    LATER_FIELD_NUMBER: _ClassVar[int]
    TOTAL_FIELD_NUMBER: _ClassVar[int]
    COUNTS_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    RESTARTS_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    HAS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    entries: _containers.RepeatedCompositeFieldContainer[CallEntry]
    earlier: int
    later: int
    total: int
    counts: _containers.ScalarMap[str, int]
    failures: int
    restarts: int
    current: _containers.RepeatedCompositeFieldContainer[CallRow]
    has_continued: bool
    def __init__(self, entries: _Optional[_Iterable[_Union[CallEntry, _Mapping]]] = ..., earlier: _Optional[int] = ..., later: _Optional[int] = ..., total: _Optional[int] = ..., counts: _Optional[_Mapping[str, int]] = ..., failures: _Optional[int] = ..., restarts: _Optional[int] = ..., current: _Optional[_Iterable[_Union[CallRow, _Mapping]]] = ..., has_continued: bool = ...) -> None: ...

class CallEntry(_message.Message):
    __slots__ = ("call", "loop")
    CALL_FIELD_NUMBER: _ClassVar[int]
    LOOP_FIELD_NUMBER: _ClassVar[int]
    call: CallRow
    loop: CallLoop
    def __init__(self, call: _Optional[_Union[CallRow, _Mapping]] = ..., loop: _Optional[_Union[CallLoop, _Mapping]] = ...) -> None: ...

class CallLoop(_message.Message):
    __slots__ = ("start", "end", "names", "other_names", "line", "failures", "unfinished", "current", "has_continued")
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    NAMES_FIELD_NUMBER: _ClassVar[int]
    OTHER_NAMES_FIELD_NUMBER: _ClassVar[int]
    LINE_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    UNFINISHED_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    HAS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    start: int
    end: int
    names: _containers.RepeatedScalarFieldContainer[str]
    other_names: int
    line: str
    failures: int
    unfinished: int
    current: _containers.RepeatedCompositeFieldContainer[CallRow]
    has_continued: bool
    def __init__(self, start: _Optional[int] = ..., end: _Optional[int] = ..., names: _Optional[_Iterable[str]] = ..., other_names: _Optional[int] = ..., line: _Optional[str] = ..., failures: _Optional[int] = ..., unfinished: _Optional[int] = ..., current: _Optional[_Iterable[_Union[CallRow, _Mapping]]] = ..., has_continued: bool = ...) -> None: ...

class CallRow(_message.Message):
    __slots__ = ("path", "kind", "status", "reason", "line", "arguments", "attempt", "started_at", "took_ms", "due_at", "other_run", "is_async_flow", "is_deadline", "failures", "undo_status", "parks_run", "has_continued", "request_id", "request_status", "payload")
    PATH_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    LINE_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    TOOK_MS_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_FIELD_NUMBER: _ClassVar[int]
    OTHER_RUN_FIELD_NUMBER: _ClassVar[int]
    IS_ASYNC_FLOW_FIELD_NUMBER: _ClassVar[int]
    IS_DEADLINE_FIELD_NUMBER: _ClassVar[int]
    FAILURES_FIELD_NUMBER: _ClassVar[int]
    UNDO_STATUS_FIELD_NUMBER: _ClassVar[int]
    PARKS_RUN_FIELD_NUMBER: _ClassVar[int]
    HAS_CONTINUED_FIELD_NUMBER: _ClassVar[int]
    REQUEST_ID_FIELD_NUMBER: _ClassVar[int]
    REQUEST_STATUS_FIELD_NUMBER: _ClassVar[int]
    PAYLOAD_FIELD_NUMBER: _ClassVar[int]
    path: str
    kind: str
    status: str
    reason: str
    line: str
    arguments: str
    attempt: int
    started_at: int
    took_ms: int
    due_at: int
    other_run: str
    is_async_flow: bool
    is_deadline: bool
    failures: int
    undo_status: str
    parks_run: bool
    has_continued: bool
    request_id: str
    request_status: str
    payload: str
    def __init__(self, path: _Optional[str] = ..., kind: _Optional[str] = ..., status: _Optional[str] = ..., reason: _Optional[str] = ..., line: _Optional[str] = ..., arguments: _Optional[str] = ..., attempt: _Optional[int] = ..., started_at: _Optional[int] = ..., took_ms: _Optional[int] = ..., due_at: _Optional[int] = ..., other_run: _Optional[str] = ..., is_async_flow: bool = ..., is_deadline: bool = ..., failures: _Optional[int] = ..., undo_status: _Optional[str] = ..., parks_run: bool = ..., has_continued: bool = ..., request_id: _Optional[str] = ..., request_status: _Optional[str] = ..., payload: _Optional[str] = ...) -> None: ...

class RunAssessment(_message.Message):
    __slots__ = ("anomalies", "remaining_ms", "baseline_runs", "is_partial")
    ANOMALIES_FIELD_NUMBER: _ClassVar[int]
    REMAINING_MS_FIELD_NUMBER: _ClassVar[int]
    BASELINE_RUNS_FIELD_NUMBER: _ClassVar[int]
    IS_PARTIAL_FIELD_NUMBER: _ClassVar[int]
    anomalies: _containers.RepeatedCompositeFieldContainer[Anomaly]
    remaining_ms: int
    baseline_runs: int
    is_partial: bool
    def __init__(self, anomalies: _Optional[_Iterable[_Union[Anomaly, _Mapping]]] = ..., remaining_ms: _Optional[int] = ..., baseline_runs: _Optional[int] = ..., is_partial: bool = ...) -> None: ...

class Anomaly(_message.Message):
    __slots__ = ("kind", "node", "path", "value", "usual", "message", "is_running")
    KIND_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    USUAL_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_FIELD_NUMBER: _ClassVar[int]
    IS_RUNNING_FIELD_NUMBER: _ClassVar[int]
    kind: str
    node: str
    path: str
    value: int
    usual: int
    message: str
    is_running: bool
    def __init__(self, kind: _Optional[str] = ..., node: _Optional[str] = ..., path: _Optional[str] = ..., value: _Optional[int] = ..., usual: _Optional[int] = ..., message: _Optional[str] = ..., is_running: bool = ...) -> None: ...

class RetryEffect(_message.Message):
    __slots__ = ("rerun", "reopened", "kept_later", "refusal", "remedy", "children", "unawaited", "dropped_messages", "warning", "repeated_messages", "lost_scratch", "generation", "unstarted", "open_ended")
    RERUN_FIELD_NUMBER: _ClassVar[int]
    REOPENED_FIELD_NUMBER: _ClassVar[int]
    KEPT_LATER_FIELD_NUMBER: _ClassVar[int]
    REFUSAL_FIELD_NUMBER: _ClassVar[int]
    REMEDY_FIELD_NUMBER: _ClassVar[int]
    CHILDREN_FIELD_NUMBER: _ClassVar[int]
    UNAWAITED_FIELD_NUMBER: _ClassVar[int]
    DROPPED_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    WARNING_FIELD_NUMBER: _ClassVar[int]
    REPEATED_MESSAGES_FIELD_NUMBER: _ClassVar[int]
    LOST_SCRATCH_FIELD_NUMBER: _ClassVar[int]
    GENERATION_FIELD_NUMBER: _ClassVar[int]
    UNSTARTED_FIELD_NUMBER: _ClassVar[int]
    OPEN_ENDED_FIELD_NUMBER: _ClassVar[int]
    rerun: _containers.RepeatedScalarFieldContainer[str]
    reopened: _containers.RepeatedScalarFieldContainer[str]
    kept_later: _containers.RepeatedScalarFieldContainer[str]
    refusal: str
    remedy: str
    children: _containers.RepeatedScalarFieldContainer[str]
    unawaited: _containers.RepeatedScalarFieldContainer[str]
    dropped_messages: _containers.RepeatedScalarFieldContainer[str]
    warning: str
    repeated_messages: _containers.RepeatedScalarFieldContainer[str]
    lost_scratch: _containers.RepeatedScalarFieldContainer[str]
    generation: int
    unstarted: _containers.RepeatedScalarFieldContainer[str]
    open_ended: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, rerun: _Optional[_Iterable[str]] = ..., reopened: _Optional[_Iterable[str]] = ..., kept_later: _Optional[_Iterable[str]] = ..., refusal: _Optional[str] = ..., remedy: _Optional[str] = ..., children: _Optional[_Iterable[str]] = ..., unawaited: _Optional[_Iterable[str]] = ..., dropped_messages: _Optional[_Iterable[str]] = ..., warning: _Optional[str] = ..., repeated_messages: _Optional[_Iterable[str]] = ..., lost_scratch: _Optional[_Iterable[str]] = ..., generation: _Optional[int] = ..., unstarted: _Optional[_Iterable[str]] = ..., open_ended: _Optional[_Iterable[str]] = ...) -> None: ...

class RequestView(_message.Message):
    __slots__ = ("id", "name", "status", "data", "is_omitted", "note", "received_at")
    ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    IS_OMITTED_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_AT_FIELD_NUMBER: _ClassVar[int]
    id: str
    name: str
    status: str
    data: bytes
    is_omitted: bool
    note: str
    received_at: int
    def __init__(self, id: _Optional[str] = ..., name: _Optional[str] = ..., status: _Optional[str] = ..., data: _Optional[bytes] = ..., is_omitted: bool = ..., note: _Optional[str] = ..., received_at: _Optional[int] = ...) -> None: ...

class RequestSlice(_message.Message):
    __slots__ = ("requests", "next", "has_expired")
    REQUESTS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    HAS_EXPIRED_FIELD_NUMBER: _ClassVar[int]
    requests: _containers.RepeatedCompositeFieldContainer[RequestView]
    next: _containers.RepeatedScalarFieldContainer[int]
    has_expired: bool
    def __init__(self, requests: _Optional[_Iterable[_Union[RequestView, _Mapping]]] = ..., next: _Optional[_Iterable[int]] = ..., has_expired: bool = ...) -> None: ...

class StartedSlice(_message.Message):
    __slots__ = ("runs", "next", "has_restarted")
    RUNS_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    HAS_RESTARTED_FIELD_NUMBER: _ClassVar[int]
    runs: _containers.RepeatedCompositeFieldContainer[RunSummary]
    next: int
    has_restarted: bool
    def __init__(self, runs: _Optional[_Iterable[_Union[RunSummary, _Mapping]]] = ..., next: _Optional[int] = ..., has_restarted: bool = ...) -> None: ...

class FootprintSlice(_message.Message):
    __slots__ = ("steps", "inherited", "next", "changed_variables")
    STEPS_FIELD_NUMBER: _ClassVar[int]
    INHERITED_FIELD_NUMBER: _ClassVar[int]
    NEXT_FIELD_NUMBER: _ClassVar[int]
    CHANGED_VARIABLES_FIELD_NUMBER: _ClassVar[int]
    steps: _containers.RepeatedCompositeFieldContainer[StepFootprint]
    inherited: bytes
    next: int
    changed_variables: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, steps: _Optional[_Iterable[_Union[StepFootprint, _Mapping]]] = ..., inherited: _Optional[bytes] = ..., next: _Optional[int] = ..., changed_variables: _Optional[_Iterable[str]] = ...) -> None: ...

class StepFootprint(_message.Message):
    __slots__ = ("path", "footprint", "update", "update_number", "started_at", "ended_at")
    PATH_FIELD_NUMBER: _ClassVar[int]
    FOOTPRINT_FIELD_NUMBER: _ClassVar[int]
    UPDATE_FIELD_NUMBER: _ClassVar[int]
    UPDATE_NUMBER_FIELD_NUMBER: _ClassVar[int]
    STARTED_AT_FIELD_NUMBER: _ClassVar[int]
    ENDED_AT_FIELD_NUMBER: _ClassVar[int]
    path: str
    footprint: bytes
    update: bytes
    update_number: int
    started_at: int
    ended_at: int
    def __init__(self, path: _Optional[str] = ..., footprint: _Optional[bytes] = ..., update: _Optional[bytes] = ..., update_number: _Optional[int] = ..., started_at: _Optional[int] = ..., ended_at: _Optional[int] = ...) -> None: ...

class LogQuery(_message.Message):
    __slots__ = ("run_id", "path", "offsets", "time", "reverse", "search", "resume", "limit", "max_files", "anchor", "archived_except", "nested", "level")
    class OffsetsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    TIME_FIELD_NUMBER: _ClassVar[int]
    REVERSE_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    RESUME_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    MAX_FILES_FIELD_NUMBER: _ClassVar[int]
    ANCHOR_FIELD_NUMBER: _ClassVar[int]
    ARCHIVED_EXCEPT_FIELD_NUMBER: _ClassVar[int]
    NESTED_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    path: str
    offsets: _containers.ScalarMap[str, int]
    time: str
    reverse: bool
    search: str
    resume: LogPosition
    limit: int
    max_files: int
    anchor: str
    archived_except: _containers.RepeatedScalarFieldContainer[str]
    nested: bool
    level: str
    def __init__(self, run_id: _Optional[str] = ..., path: _Optional[str] = ..., offsets: _Optional[_Mapping[str, int]] = ..., time: _Optional[str] = ..., reverse: bool = ..., search: _Optional[str] = ..., resume: _Optional[_Union[LogPosition, _Mapping]] = ..., limit: _Optional[int] = ..., max_files: _Optional[int] = ..., anchor: _Optional[str] = ..., archived_except: _Optional[_Iterable[str]] = ..., nested: bool = ..., level: _Optional[str] = ...) -> None: ...

class LogPosition(_message.Message):
    __slots__ = ("path", "file", "offset")
    PATH_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    path: str
    file: str
    offset: int
    def __init__(self, path: _Optional[str] = ..., file: _Optional[str] = ..., offset: _Optional[int] = ...) -> None: ...

class LogSlice(_message.Message):
    __slots__ = ("lines", "offsets", "sizes", "has_more", "omitted", "warnings")
    class OffsetsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    class SizesEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: int
        def __init__(self, key: _Optional[str] = ..., value: _Optional[int] = ...) -> None: ...
    LINES_FIELD_NUMBER: _ClassVar[int]
    OFFSETS_FIELD_NUMBER: _ClassVar[int]
    SIZES_FIELD_NUMBER: _ClassVar[int]
    HAS_MORE_FIELD_NUMBER: _ClassVar[int]
    OMITTED_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    lines: _containers.RepeatedCompositeFieldContainer[LocatedLine]
    offsets: _containers.ScalarMap[str, int]
    sizes: _containers.ScalarMap[str, int]
    has_more: bool
    omitted: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, lines: _Optional[_Iterable[_Union[LocatedLine, _Mapping]]] = ..., offsets: _Optional[_Mapping[str, int]] = ..., sizes: _Optional[_Mapping[str, int]] = ..., has_more: bool = ..., omitted: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ...) -> None: ...

class LocatedLine(_message.Message):
    __slots__ = ("line", "file", "start", "end")
    LINE_FIELD_NUMBER: _ClassVar[int]
    FILE_FIELD_NUMBER: _ClassVar[int]
    START_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    line: LogLine
    file: str
    start: int
    end: int
    def __init__(self, line: _Optional[_Union[LogLine, _Mapping]] = ..., file: _Optional[str] = ..., start: _Optional[int] = ..., end: _Optional[int] = ...) -> None: ...

class RunCheck(_message.Message):
    __slots__ = ("run_id", "verdict", "error", "old_branches")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    VERDICT_FIELD_NUMBER: _ClassVar[int]
    ERROR_FIELD_NUMBER: _ClassVar[int]
    OLD_BRANCHES_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    verdict: str
    error: bytes
    old_branches: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, run_id: _Optional[str] = ..., verdict: _Optional[str] = ..., error: _Optional[bytes] = ..., old_branches: _Optional[_Iterable[str]] = ...) -> None: ...

class NeededFunction(_message.Message):
    __slots__ = ("path", "node", "directory", "changed_fields")
    PATH_FIELD_NUMBER: _ClassVar[int]
    NODE_FIELD_NUMBER: _ClassVar[int]
    DIRECTORY_FIELD_NUMBER: _ClassVar[int]
    CHANGED_FIELDS_FIELD_NUMBER: _ClassVar[int]
    path: str
    node: bytes
    directory: str
    changed_fields: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, path: _Optional[str] = ..., node: _Optional[bytes] = ..., directory: _Optional[str] = ..., changed_fields: _Optional[_Iterable[str]] = ...) -> None: ...

class ReplayOutline(_message.Message):
    __slots__ = ("flow", "is_finished", "scopes", "functions")
    FLOW_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    SCOPES_FIELD_NUMBER: _ClassVar[int]
    FUNCTIONS_FIELD_NUMBER: _ClassVar[int]
    flow: str
    is_finished: bool
    scopes: _containers.RepeatedScalarFieldContainer[int]
    functions: _containers.RepeatedCompositeFieldContainer[NeededFunction]
    def __init__(self, flow: _Optional[str] = ..., is_finished: bool = ..., scopes: _Optional[_Iterable[int]] = ..., functions: _Optional[_Iterable[_Union[NeededFunction, _Mapping]]] = ...) -> None: ...

class TrialInput(_message.Message):
    __slots__ = ("function", "variables", "hidden")
    FUNCTION_FIELD_NUMBER: _ClassVar[int]
    VARIABLES_FIELD_NUMBER: _ClassVar[int]
    HIDDEN_FIELD_NUMBER: _ClassVar[int]
    function: NeededFunction
    variables: bytes
    hidden: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, function: _Optional[_Union[NeededFunction, _Mapping]] = ..., variables: _Optional[bytes] = ..., hidden: _Optional[_Iterable[str]] = ...) -> None: ...

class InboxItem(_message.Message):
    __slots__ = ("run_id", "name", "path", "kind", "ask", "since", "until", "fields", "by", "address", "lost_signal", "returns", "parks_run", "has_conversation", "is_notice", "message_path", "problems_digest")
    class FieldsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    ASK_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    BY_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LOST_SIGNAL_FIELD_NUMBER: _ClassVar[int]
    RETURNS_FIELD_NUMBER: _ClassVar[int]
    PARKS_RUN_FIELD_NUMBER: _ClassVar[int]
    HAS_CONVERSATION_FIELD_NUMBER: _ClassVar[int]
    IS_NOTICE_FIELD_NUMBER: _ClassVar[int]
    MESSAGE_PATH_FIELD_NUMBER: _ClassVar[int]
    PROBLEMS_DIGEST_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    name: str
    path: str
    kind: str
    ask: str
    since: int
    until: int
    fields: _containers.ScalarMap[str, str]
    by: _containers.RepeatedScalarFieldContainer[str]
    address: str
    lost_signal: str
    returns: str
    parks_run: bool
    has_conversation: bool
    is_notice: bool
    message_path: str
    problems_digest: str
    def __init__(self, run_id: _Optional[str] = ..., name: _Optional[str] = ..., path: _Optional[str] = ..., kind: _Optional[str] = ..., ask: _Optional[str] = ..., since: _Optional[int] = ..., until: _Optional[int] = ..., fields: _Optional[_Mapping[str, str]] = ..., by: _Optional[_Iterable[str]] = ..., address: _Optional[str] = ..., lost_signal: _Optional[str] = ..., returns: _Optional[str] = ..., parks_run: bool = ..., has_conversation: bool = ..., is_notice: bool = ..., message_path: _Optional[str] = ..., problems_digest: _Optional[str] = ...) -> None: ...

class ArtifactView(_message.Message):
    __slots__ = ("path", "name", "size", "sha256", "mode", "withheld")
    PATH_FIELD_NUMBER: _ClassVar[int]
    NAME_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    SHA256_FIELD_NUMBER: _ClassVar[int]
    MODE_FIELD_NUMBER: _ClassVar[int]
    WITHHELD_FIELD_NUMBER: _ClassVar[int]
    path: str
    name: str
    size: int
    sha256: str
    mode: int
    withheld: str
    def __init__(self, path: _Optional[str] = ..., name: _Optional[str] = ..., size: _Optional[int] = ..., sha256: _Optional[str] = ..., mode: _Optional[int] = ..., withheld: _Optional[str] = ...) -> None: ...

class ScheduleView(_message.Message):
    __slots__ = ("name", "flow", "cron", "tz", "every_ms", "overlap", "catch_up", "jitter_ms", "paused", "next_at", "past", "due_at", "description", "flow_path", "is_dynamic", "app", "params", "rule", "problem", "tenant", "waiting_runs")
    NAME_FIELD_NUMBER: _ClassVar[int]
    FLOW_FIELD_NUMBER: _ClassVar[int]
    CRON_FIELD_NUMBER: _ClassVar[int]
    TZ_FIELD_NUMBER: _ClassVar[int]
    EVERY_MS_FIELD_NUMBER: _ClassVar[int]
    OVERLAP_FIELD_NUMBER: _ClassVar[int]
    CATCH_UP_FIELD_NUMBER: _ClassVar[int]
    JITTER_MS_FIELD_NUMBER: _ClassVar[int]
    PAUSED_FIELD_NUMBER: _ClassVar[int]
    NEXT_AT_FIELD_NUMBER: _ClassVar[int]
    PAST_FIELD_NUMBER: _ClassVar[int]
    DUE_AT_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    FLOW_PATH_FIELD_NUMBER: _ClassVar[int]
    IS_DYNAMIC_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    PARAMS_FIELD_NUMBER: _ClassVar[int]
    RULE_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    WAITING_RUNS_FIELD_NUMBER: _ClassVar[int]
    name: str
    flow: str
    cron: str
    tz: str
    every_ms: int
    overlap: str
    catch_up: str
    jitter_ms: int
    paused: str
    next_at: int
    past: _containers.RepeatedCompositeFieldContainer[MomentView]
    due_at: int
    description: str
    flow_path: str
    is_dynamic: bool
    app: str
    params: bytes
    rule: str
    problem: str
    tenant: str
    waiting_runs: int
    def __init__(self, name: _Optional[str] = ..., flow: _Optional[str] = ..., cron: _Optional[str] = ..., tz: _Optional[str] = ..., every_ms: _Optional[int] = ..., overlap: _Optional[str] = ..., catch_up: _Optional[str] = ..., jitter_ms: _Optional[int] = ..., paused: _Optional[str] = ..., next_at: _Optional[int] = ..., past: _Optional[_Iterable[_Union[MomentView, _Mapping]]] = ..., due_at: _Optional[int] = ..., description: _Optional[str] = ..., flow_path: _Optional[str] = ..., is_dynamic: bool = ..., app: _Optional[str] = ..., params: _Optional[bytes] = ..., rule: _Optional[str] = ..., problem: _Optional[str] = ..., tenant: _Optional[str] = ..., waiting_runs: _Optional[int] = ...) -> None: ...

class ScheduleQuery(_message.Message):
    __slots__ = ("name", "search", "after", "limit", "by_urgency", "tenant", "state", "is_declared", "broken_by", "is_brief")
    NAME_FIELD_NUMBER: _ClassVar[int]
    SEARCH_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    LIMIT_FIELD_NUMBER: _ClassVar[int]
    BY_URGENCY_FIELD_NUMBER: _ClassVar[int]
    TENANT_FIELD_NUMBER: _ClassVar[int]
    STATE_FIELD_NUMBER: _ClassVar[int]
    IS_DECLARED_FIELD_NUMBER: _ClassVar[int]
    BROKEN_BY_FIELD_NUMBER: _ClassVar[int]
    IS_BRIEF_FIELD_NUMBER: _ClassVar[int]
    name: str
    search: str
    after: str
    limit: int
    by_urgency: bool
    tenant: str
    state: str
    is_declared: bool
    broken_by: int
    is_brief: bool
    def __init__(self, name: _Optional[str] = ..., search: _Optional[str] = ..., after: _Optional[str] = ..., limit: _Optional[int] = ..., by_urgency: bool = ..., tenant: _Optional[str] = ..., state: _Optional[str] = ..., is_declared: bool = ..., broken_by: _Optional[int] = ..., is_brief: bool = ...) -> None: ...

class MomentView(_message.Message):
    __slots__ = ("at", "run_id", "why", "missed", "missed_before")
    AT_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    WHY_FIELD_NUMBER: _ClassVar[int]
    MISSED_FIELD_NUMBER: _ClassVar[int]
    MISSED_BEFORE_FIELD_NUMBER: _ClassVar[int]
    at: int
    run_id: str
    why: str
    missed: int
    missed_before: int
    def __init__(self, at: _Optional[int] = ..., run_id: _Optional[str] = ..., why: _Optional[str] = ..., missed: _Optional[int] = ..., missed_before: _Optional[int] = ...) -> None: ...

class DeploymentSummary(_message.Message):
    __slots__ = ("name", "doc", "version", "activated_at", "note", "schedule_count", "trigger_count", "app", "release")
    NAME_FIELD_NUMBER: _ClassVar[int]
    DOC_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    ACTIVATED_AT_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULE_COUNT_FIELD_NUMBER: _ClassVar[int]
    TRIGGER_COUNT_FIELD_NUMBER: _ClassVar[int]
    APP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    name: str
    doc: str
    version: int
    activated_at: int
    note: str
    schedule_count: int
    trigger_count: int
    app: str
    release: str
    def __init__(self, name: _Optional[str] = ..., doc: _Optional[str] = ..., version: _Optional[int] = ..., activated_at: _Optional[int] = ..., note: _Optional[str] = ..., schedule_count: _Optional[int] = ..., trigger_count: _Optional[int] = ..., app: _Optional[str] = ..., release: _Optional[str] = ...) -> None: ...

class DeploymentView(_message.Message):
    __slots__ = ("summary", "versions", "number", "content", "triggers")
    SUMMARY_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    CONTENT_FIELD_NUMBER: _ClassVar[int]
    TRIGGERS_FIELD_NUMBER: _ClassVar[int]
    summary: DeploymentSummary
    versions: _containers.RepeatedCompositeFieldContainer[VersionView]
    number: int
    content: Deploy
    triggers: _containers.RepeatedCompositeFieldContainer[TriggerView]
    def __init__(self, summary: _Optional[_Union[DeploymentSummary, _Mapping]] = ..., versions: _Optional[_Iterable[_Union[VersionView, _Mapping]]] = ..., number: _Optional[int] = ..., content: _Optional[_Union[Deploy, _Mapping]] = ..., triggers: _Optional[_Iterable[_Union[TriggerView, _Mapping]]] = ...) -> None: ...

class VersionView(_message.Message):
    __slots__ = ("number", "replaced", "deployed_at", "note", "plan_hash", "base")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    REPLACED_FIELD_NUMBER: _ClassVar[int]
    DEPLOYED_AT_FIELD_NUMBER: _ClassVar[int]
    NOTE_FIELD_NUMBER: _ClassVar[int]
    PLAN_HASH_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    number: int
    replaced: int
    deployed_at: int
    note: str
    plan_hash: str
    base: str
    def __init__(self, number: _Optional[int] = ..., replaced: _Optional[int] = ..., deployed_at: _Optional[int] = ..., note: _Optional[str] = ..., plan_hash: _Optional[str] = ..., base: _Optional[str] = ...) -> None: ...

class Deploy(_message.Message):
    __slots__ = ("plan", "base", "source", "schedules", "triggers", "retention")
    PLAN_FIELD_NUMBER: _ClassVar[int]
    BASE_FIELD_NUMBER: _ClassVar[int]
    SOURCE_FIELD_NUMBER: _ClassVar[int]
    SCHEDULES_FIELD_NUMBER: _ClassVar[int]
    TRIGGERS_FIELD_NUMBER: _ClassVar[int]
    RETENTION_FIELD_NUMBER: _ClassVar[int]
    plan: bytes
    base: str
    source: str
    schedules: _containers.RepeatedScalarFieldContainer[bytes]
    triggers: _containers.RepeatedScalarFieldContainer[bytes]
    retention: RunRetention
    def __init__(self, plan: _Optional[bytes] = ..., base: _Optional[str] = ..., source: _Optional[str] = ..., schedules: _Optional[_Iterable[bytes]] = ..., triggers: _Optional[_Iterable[bytes]] = ..., retention: _Optional[_Union[RunRetention, _Mapping]] = ...) -> None: ...

class RunRetention(_message.Message):
    __slots__ = ("keep", "age_ms")
    KEEP_FIELD_NUMBER: _ClassVar[int]
    AGE_MS_FIELD_NUMBER: _ClassVar[int]
    keep: int
    age_ms: int
    def __init__(self, keep: _Optional[int] = ..., age_ms: _Optional[int] = ...) -> None: ...

class TriggerView(_message.Message):
    __slots__ = ("name", "kind", "description", "url_path", "problem", "pending", "firings", "member", "rejected", "deliveries", "waiting", "values")
    NAME_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    DESCRIPTION_FIELD_NUMBER: _ClassVar[int]
    URL_PATH_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    PENDING_FIELD_NUMBER: _ClassVar[int]
    FIRINGS_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    REJECTED_FIELD_NUMBER: _ClassVar[int]
    DELIVERIES_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    VALUES_FIELD_NUMBER: _ClassVar[int]
    name: str
    kind: str
    description: str
    url_path: str
    problem: str
    pending: int
    firings: _containers.RepeatedCompositeFieldContainer[FiringView]
    member: str
    rejected: int
    deliveries: _containers.RepeatedCompositeFieldContainer[FiringView]
    waiting: str
    values: _containers.RepeatedCompositeFieldContainer[MatchedValueView]
    def __init__(self, name: _Optional[str] = ..., kind: _Optional[str] = ..., description: _Optional[str] = ..., url_path: _Optional[str] = ..., problem: _Optional[str] = ..., pending: _Optional[int] = ..., firings: _Optional[_Iterable[_Union[FiringView, _Mapping]]] = ..., member: _Optional[str] = ..., rejected: _Optional[int] = ..., deliveries: _Optional[_Iterable[_Union[FiringView, _Mapping]]] = ..., waiting: _Optional[str] = ..., values: _Optional[_Iterable[_Union[MatchedValueView, _Mapping]]] = ...) -> None: ...

class FiringView(_message.Message):
    __slots__ = ("at", "event", "outcome", "run_id", "reason", "repeats")
    AT_FIELD_NUMBER: _ClassVar[int]
    EVENT_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    REPEATS_FIELD_NUMBER: _ClassVar[int]
    at: int
    event: str
    outcome: str
    run_id: str
    reason: str
    repeats: int
    def __init__(self, at: _Optional[int] = ..., event: _Optional[str] = ..., outcome: _Optional[str] = ..., run_id: _Optional[str] = ..., reason: _Optional[str] = ..., repeats: _Optional[int] = ...) -> None: ...

class MatchedValueView(_message.Message):
    __slots__ = ("value", "status", "waiting_for", "run_id")
    VALUE_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    WAITING_FOR_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    value: str
    status: str
    waiting_for: _containers.RepeatedScalarFieldContainer[str]
    run_id: str
    def __init__(self, value: _Optional[str] = ..., status: _Optional[str] = ..., waiting_for: _Optional[_Iterable[str]] = ..., run_id: _Optional[str] = ...) -> None: ...

class AppView(_message.Message):
    __slots__ = ("name", "releases", "current", "current_since", "vacant_since", "candidate", "waiting_release")
    NAME_FIELD_NUMBER: _ClassVar[int]
    RELEASES_FIELD_NUMBER: _ClassVar[int]
    CURRENT_FIELD_NUMBER: _ClassVar[int]
    CURRENT_SINCE_FIELD_NUMBER: _ClassVar[int]
    VACANT_SINCE_FIELD_NUMBER: _ClassVar[int]
    CANDIDATE_FIELD_NUMBER: _ClassVar[int]
    WAITING_RELEASE_FIELD_NUMBER: _ClassVar[int]
    name: str
    releases: _containers.RepeatedCompositeFieldContainer[ReleaseView]
    current: str
    current_since: int
    vacant_since: int
    candidate: str
    waiting_release: str
    def __init__(self, name: _Optional[str] = ..., releases: _Optional[_Iterable[_Union[ReleaseView, _Mapping]]] = ..., current: _Optional[str] = ..., current_since: _Optional[int] = ..., vacant_since: _Optional[int] = ..., candidate: _Optional[str] = ..., waiting_release: _Optional[str] = ...) -> None: ...

class ReleaseView(_message.Message):
    __slots__ = ("release", "registered_at", "max_steps", "running_steps", "live_runs", "parked_runs", "steps_without_worker", "queues_without_worker", "percent", "is_withdrawn", "finished_runs", "failed_runs")
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    REGISTERED_AT_FIELD_NUMBER: _ClassVar[int]
    MAX_STEPS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_STEPS_FIELD_NUMBER: _ClassVar[int]
    LIVE_RUNS_FIELD_NUMBER: _ClassVar[int]
    PARKED_RUNS_FIELD_NUMBER: _ClassVar[int]
    STEPS_WITHOUT_WORKER_FIELD_NUMBER: _ClassVar[int]
    QUEUES_WITHOUT_WORKER_FIELD_NUMBER: _ClassVar[int]
    PERCENT_FIELD_NUMBER: _ClassVar[int]
    IS_WITHDRAWN_FIELD_NUMBER: _ClassVar[int]
    FINISHED_RUNS_FIELD_NUMBER: _ClassVar[int]
    FAILED_RUNS_FIELD_NUMBER: _ClassVar[int]
    release: str
    registered_at: int
    max_steps: int
    running_steps: int
    live_runs: int
    parked_runs: int
    steps_without_worker: int
    queues_without_worker: _containers.RepeatedScalarFieldContainer[str]
    percent: int
    is_withdrawn: bool
    finished_runs: int
    failed_runs: int
    def __init__(self, release: _Optional[str] = ..., registered_at: _Optional[int] = ..., max_steps: _Optional[int] = ..., running_steps: _Optional[int] = ..., live_runs: _Optional[int] = ..., parked_runs: _Optional[int] = ..., steps_without_worker: _Optional[int] = ..., queues_without_worker: _Optional[_Iterable[str]] = ..., percent: _Optional[int] = ..., is_withdrawn: bool = ..., finished_runs: _Optional[int] = ..., failed_runs: _Optional[int] = ...) -> None: ...

class WorkerView(_message.Message):
    __slots__ = ("app", "release", "member", "hostname", "pid", "identity", "since", "max_steps", "running", "is_leaving", "abandoned_threads", "queues")
    APP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    MEMBER_FIELD_NUMBER: _ClassVar[int]
    HOSTNAME_FIELD_NUMBER: _ClassVar[int]
    PID_FIELD_NUMBER: _ClassVar[int]
    IDENTITY_FIELD_NUMBER: _ClassVar[int]
    SINCE_FIELD_NUMBER: _ClassVar[int]
    MAX_STEPS_FIELD_NUMBER: _ClassVar[int]
    RUNNING_FIELD_NUMBER: _ClassVar[int]
    IS_LEAVING_FIELD_NUMBER: _ClassVar[int]
    ABANDONED_THREADS_FIELD_NUMBER: _ClassVar[int]
    QUEUES_FIELD_NUMBER: _ClassVar[int]
    app: str
    release: str
    member: str
    hostname: str
    pid: int
    identity: str
    since: int
    max_steps: int
    running: int
    is_leaving: bool
    abandoned_threads: int
    queues: _containers.RepeatedScalarFieldContainer[str]
    def __init__(self, app: _Optional[str] = ..., release: _Optional[str] = ..., member: _Optional[str] = ..., hostname: _Optional[str] = ..., pid: _Optional[int] = ..., identity: _Optional[str] = ..., since: _Optional[int] = ..., max_steps: _Optional[int] = ..., running: _Optional[int] = ..., is_leaving: bool = ..., abandoned_threads: _Optional[int] = ..., queues: _Optional[_Iterable[str]] = ...) -> None: ...

class CachedView(_message.Message):
    __slots__ = ("node", "run_id", "path", "made_at", "until", "size", "parts")
    class PartsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: str
        value: str
        def __init__(self, key: _Optional[str] = ..., value: _Optional[str] = ...) -> None: ...
    NODE_FIELD_NUMBER: _ClassVar[int]
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    PATH_FIELD_NUMBER: _ClassVar[int]
    MADE_AT_FIELD_NUMBER: _ClassVar[int]
    UNTIL_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    PARTS_FIELD_NUMBER: _ClassVar[int]
    node: str
    run_id: str
    path: str
    made_at: int
    until: int
    size: int
    parts: _containers.ScalarMap[str, str]
    def __init__(self, node: _Optional[str] = ..., run_id: _Optional[str] = ..., path: _Optional[str] = ..., made_at: _Optional[int] = ..., until: _Optional[int] = ..., size: _Optional[int] = ..., parts: _Optional[_Mapping[str, str]] = ...) -> None: ...

class AuditPage(_message.Message):
    __slots__ = ("first", "last", "last_hash", "entries")
    FIRST_FIELD_NUMBER: _ClassVar[int]
    LAST_FIELD_NUMBER: _ClassVar[int]
    LAST_HASH_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    first: int
    last: int
    last_hash: str
    entries: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, first: _Optional[int] = ..., last: _Optional[int] = ..., last_hash: _Optional[str] = ..., entries: _Optional[_Iterable[bytes]] = ...) -> None: ...

class QuotaView(_message.Message):
    __slots__ = ("namespace", "active_runs", "max_active_runs", "stored_bytes", "max_stored_bytes")
    NAMESPACE_FIELD_NUMBER: _ClassVar[int]
    ACTIVE_RUNS_FIELD_NUMBER: _ClassVar[int]
    MAX_ACTIVE_RUNS_FIELD_NUMBER: _ClassVar[int]
    STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    MAX_STORED_BYTES_FIELD_NUMBER: _ClassVar[int]
    namespace: str
    active_runs: int
    max_active_runs: int
    stored_bytes: int
    max_stored_bytes: int
    def __init__(self, namespace: _Optional[str] = ..., active_runs: _Optional[int] = ..., max_active_runs: _Optional[int] = ..., stored_bytes: _Optional[int] = ..., max_stored_bytes: _Optional[int] = ...) -> None: ...

class CallView(_message.Message):
    __slots__ = ("template", "line", "nurseries", "after", "arguments", "is_cleanup", "release")
    TEMPLATE_FIELD_NUMBER: _ClassVar[int]
    LINE_FIELD_NUMBER: _ClassVar[int]
    NURSERIES_FIELD_NUMBER: _ClassVar[int]
    AFTER_FIELD_NUMBER: _ClassVar[int]
    ARGUMENTS_FIELD_NUMBER: _ClassVar[int]
    IS_CLEANUP_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    template: int
    line: str
    nurseries: _containers.RepeatedScalarFieldContainer[str]
    after: _containers.RepeatedScalarFieldContainer[str]
    arguments: str
    is_cleanup: bool
    release: str
    def __init__(self, template: _Optional[int] = ..., line: _Optional[str] = ..., nurseries: _Optional[_Iterable[str]] = ..., after: _Optional[_Iterable[str]] = ..., arguments: _Optional[str] = ..., is_cleanup: bool = ..., release: _Optional[str] = ...) -> None: ...

class PublishedView(_message.Message):
    __slots__ = ("fields", "version", "is_finished", "is_behind")
    FIELDS_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    IS_BEHIND_FIELD_NUMBER: _ClassVar[int]
    fields: bytes
    version: int
    is_finished: bool
    is_behind: bool
    def __init__(self, fields: _Optional[bytes] = ..., version: _Optional[int] = ..., is_finished: bool = ..., is_behind: bool = ...) -> None: ...

class ReplyView(_message.Message):
    __slots__ = ("status", "value")
    STATUS_FIELD_NUMBER: _ClassVar[int]
    VALUE_FIELD_NUMBER: _ClassVar[int]
    status: str
    value: bytes
    def __init__(self, status: _Optional[str] = ..., value: _Optional[bytes] = ...) -> None: ...

class StreamItem(_message.Message):
    __slots__ = ("offset", "kind", "step", "attempt", "data")
    OFFSET_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    STEP_FIELD_NUMBER: _ClassVar[int]
    ATTEMPT_FIELD_NUMBER: _ClassVar[int]
    DATA_FIELD_NUMBER: _ClassVar[int]
    offset: int
    kind: str
    step: str
    attempt: int
    data: bytes
    def __init__(self, offset: _Optional[int] = ..., kind: _Optional[str] = ..., step: _Optional[str] = ..., attempt: _Optional[int] = ..., data: _Optional[bytes] = ...) -> None: ...

class StreamPage(_message.Message):
    __slots__ = ("items", "end", "is_last")
    ITEMS_FIELD_NUMBER: _ClassVar[int]
    END_FIELD_NUMBER: _ClassVar[int]
    IS_LAST_FIELD_NUMBER: _ClassVar[int]
    items: _containers.RepeatedCompositeFieldContainer[StreamItem]
    end: int
    is_last: bool
    def __init__(self, items: _Optional[_Iterable[_Union[StreamItem, _Mapping]]] = ..., end: _Optional[int] = ..., is_last: bool = ...) -> None: ...

class RunOutcome(_message.Message):
    __slots__ = ("run_id", "is_finished", "has_outputs", "outputs", "flow_base", "may_have_pickles", "is_log_empty", "status")
    RUN_ID_FIELD_NUMBER: _ClassVar[int]
    IS_FINISHED_FIELD_NUMBER: _ClassVar[int]
    HAS_OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    OUTPUTS_FIELD_NUMBER: _ClassVar[int]
    FLOW_BASE_FIELD_NUMBER: _ClassVar[int]
    MAY_HAVE_PICKLES_FIELD_NUMBER: _ClassVar[int]
    IS_LOG_EMPTY_FIELD_NUMBER: _ClassVar[int]
    STATUS_FIELD_NUMBER: _ClassVar[int]
    run_id: str
    is_finished: bool
    has_outputs: bool
    outputs: bytes
    flow_base: str
    may_have_pickles: bool
    is_log_empty: bool
    status: str
    def __init__(self, run_id: _Optional[str] = ..., is_finished: bool = ..., has_outputs: bool = ..., outputs: _Optional[bytes] = ..., flow_base: _Optional[str] = ..., may_have_pickles: bool = ..., is_log_empty: bool = ..., status: _Optional[str] = ...) -> None: ...
