// Receives the result of DB::Open, whose type differs between RocksDB releases.
#pragma once

#include <memory>
#include <type_traits>
#include <utility>

#include <rocksdb/db.h>
#include <rocksdb/version.h>

namespace paramo {

struct OpenedDb {
  using Owner = std::unique_ptr<rocksdb::DB>;

  Owner Take() { return Owner(std::exchange(db, nullptr)); }

  std::conditional_t<ROCKSDB_MAJOR >= 11, Owner, rocksdb::DB*> db = nullptr;
};

}  // namespace paramo
