"""The ThreadSanitizer reports that are known to be false.

An access is written "CALL in LIBRARY:FUNCTION", as sanitizer_reports.py prints
it. CALL is the intercepted function, or "access" for a load or store. FUNCTION
is the innermost one outside the standard library, or "?" if the library does
not export it. "*" matches any text. If the sanitizer has lost the earlier
stack, that access is "lost, after" the allocation of the memory.

Accept a pair only if the memory is private to a library. Prefer a hook in
tests/sanitize, which declares the missing order and hides nothing else.
"""

from typing import NamedTuple


class Accepted(NamedTuple):
    """Any of the later accesses may follow any of the earlier ones."""

    reason: str
    later: list[str]
    earlier: list[str]


ACCEPTED = [
    Accepted(
        "gRPC copies its own addresses and names under its own locks",
        later=[
            "memcpy in libabsl_strings:absl::StrCat",
            "memcpy in libgrpc:?",
        ],
        earlier=[
            "* in libgrpc:?",
            "* in libgrpc:grpc_core::ResourceQuota::Default",
            "* in libgrpc:grpc_tcp_client_create_from_prepared_fd",
            "* in libgrpc:grpc_tcp_create",
        ],
    ),
    Accepted(
        "gRPC writes a call's error text before it completes the call",
        later=["* in grpc::internal::CallOpClientRecvStatus::FinishOp"],
        earlier=[
            "* in libabsl_cord:absl::CopyCordToString",
            "* in libgrpc:grpc_error_get_str",
        ],
    ),
    Accepted(
        "gRPC prints a status that it has passed on under its own locks",
        later=["memcpy in libabsl_strings:absl::StrAppend"],
        earlier=["*operator new in libabsl_status:?"],
    ),
    Accepted(
        "gRPC looks up a call's reactor after an atomic count reaches zero",
        later=["access in grpc::internal::*::ServerCallback*Impl::reactor"],
        earlier=["access in grpc::internal::*Impl::ServerCallback*Impl"],
    ),
    Accepted(
        "Abseil's pools of random numbers use call_once and spin locks",
        later=["memcpy in libabsl_random_internal_pool_urbg:?"],
        earlier=["*operator new in libabsl_random_internal_pool_urbg:?"],
    ),
    Accepted(
        "Abseil's time zone lock is a local static, whose guard is atomic",
        later=["pthread_mutex_lock in libabsl_time_zone:*::LoadTimeZone"],
        earlier=["*operator new in libabsl_time_zone:?"],
    ),
    Accepted(
        "RocksDB's registries are local statics, whose guards are atomic",
        later=[
            "memcmp in librocksdb:std::_Hashtable::find",
            "pthread_mutex_lock in librocksdb:rocksdb::CopyCacheDeleterRoleMap",
            "pthread_mutex_lock in librocksdb:*::RegisterCacheDeleterRole",
        ],
        earlier=["*operator new in librocksdb:?", "memcpy in librocksdb:?"],
    ),
]
