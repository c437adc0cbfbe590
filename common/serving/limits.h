// The limits of serving.proto, which replicas and their clients share.
#pragma once

#include <cstddef>

namespace paramo::serving {

inline constexpr size_t kRequestBytesMax = size_t{4} << 20;

// Of one Lookup request. The SDK splits larger lookups.
inline constexpr size_t kLookupTablesMax = 4096;
inline constexpr size_t kLookupKeysMax = size_t{1} << 18;
inline constexpr size_t kLookupValueBytesMax = size_t{8} << 20;

// Below gRPC's default limit of 4 MiB for a reply.
inline constexpr size_t kRecordPageBytes = size_t{3} << 20;

}  // namespace paramo::serving
