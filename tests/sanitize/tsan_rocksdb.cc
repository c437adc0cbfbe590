// Tells ThreadSanitizer about the reference count of RocksDB's SuperVersion,
// which keeps memtables and files alive for their readers. Each function here
// replaces a method of a class that RocksDB's public headers do not declare.
#include <sanitizer/tsan_interface.h>

#include "tests/sanitize/find_original.h"

namespace paramo {

bool UnrefVersion(void* version) asm("_ZN7rocksdb12SuperVersion5UnrefEv");
bool ReturnCachedVersion(void* family, void* version) asm(
    "_ZN7rocksdb16ColumnFamilyData29ReturnThreadLocalSuperVersion"
    "EPNS_12SuperVersionE");

// Only the last owner acquires, so that readers stay unordered.
bool UnrefVersion(void* version) {
  static const auto original = FindOriginal(UnrefVersion);
  __tsan_release(version);
  const bool last = original(version);
  if (last) __tsan_acquire(version);
  return last;
}

// Another thread may drop the reference that this thread caches.
bool ReturnCachedVersion(void* family, void* version) {
  static const auto original = FindOriginal(ReturnCachedVersion);
  __tsan_release(version);
  return original(family, version);
}

}  // namespace paramo
