// Receives the result of DB::Open, whose type differs between RocksDB releases.
#pragma once

#include <memory>
#include <type_traits>
#include <utility>

namespace paramo {

// Pass rocksdb::DB and ROCKSDB_MAJOR; a shared header may not include RocksDB.
template <typename Db, int kMajor>
struct OpenedDb {
  using Owner = std::unique_ptr<Db>;

  Owner Take() { return Owner(std::exchange(db, nullptr)); }

  std::conditional_t<kMajor >= 11, Owner, Db*> db = nullptr;
};

}  // namespace paramo
