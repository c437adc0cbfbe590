// The hashes of erased keys, with which a client leaves their rows out of a
// snapshot that it loads. See docs/internals/restore.md.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/status.h"
#include "absl/time/time.h"
#include "server/coordinator/changes.h"

namespace paramo {
namespace v1 {
class ErasedKeys;
class ListErasedKeysReply;
class ListErasedKeysRequest;
}  // namespace v1

// Invariant: whatever the limits remove, an entry remains that makes clients
// refuse the snapshots from before it. Beyond kErasedKeysMax hashes, the oldest
// entries lose their hashes. Beyond kErasuresMax entries, the oldest one stands
// for all earlier ones, and so for all tables.
//
// Threads: one.
class ErasedKeyRecord {
 public:
  static constexpr char kKeyPrefix[] = "erased/";

  explicit ErasedKeyRecord(Changes& changes);
  ~ErasedKeyRecord();

  // Replaces the entry of the same id. Errors: DATA_LOSS
  absl::Status Load(const std::string& value);

  // Errors: those of Snapshots.RecordErasedKeys
  absl::Status Add(const v1::ErasedKeys& keys, absl::Time date);

  void FillList(const v1::ListErasedKeysRequest& request,
                v1::ListErasedKeysReply& reply) const;

 private:
  void Insert(const v1::ErasedKeys& keys);
  void Store(const v1::ErasedKeys& keys);
  void Forget(v1::ErasedKeys& keys);
  void Trim();

  Changes& changes_;
  std::vector<std::unique_ptr<v1::ErasedKeys>> entries_;  // oldest first
};

}  // namespace paramo
