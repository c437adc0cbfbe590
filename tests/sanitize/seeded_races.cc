// Deliberate data races. deploy/dev/sanitize runs each one, and fails if the
// hooks, the suppressions or the list of accepted reports hide it.
//
//   paramo-seeded-races                  lists the races
//   paramo-seeded-races NAME DIRECTORY   runs one, with its files in DIRECTORY
#include <fcntl.h>
#include <rocksdb/db.h>
#include <rocksdb/env.h>
#include <rocksdb/write_batch.h>
#include <unistd.h>

#include <array>
#include <atomic>
#include <cstdio>
#include <memory>
#include <string>
#include <string_view>
#include <thread>

#include "absl/functional/function_ref.h"
#include "absl/strings/str_cat.h"
#include "common/base/check.h"

namespace paramo {
namespace {

constexpr char kText[] = "too long to be stored inside a std::string";

// Runs the functions in order on two threads, so that a race cannot crash. The
// sanitizer derives no order from the relaxed accesses.
void Race(absl::FunctionRef<void()> first, absl::FunctionRef<void()> second) {
  std::atomic<bool> first_done = false;
  std::thread other([&] {
    while (!first_done.load(std::memory_order_relaxed)) {
      std::this_thread::yield();
    }
    second();
  });
  first();
  first_done.store(true, std::memory_order_relaxed);
  other.join();
}

void ShareCounter() {
  int counter = 0;
  const auto add = [&] { ++counter; };
  Race(add, add);
}

void ShareWriteBatch() {
  rocksdb::WriteBatch batch;
  const auto put = [&] { PARAMO_CHECK(batch.Put("key", kText).ok()); };
  Race(put, put);
}

void ShareString() {
  std::string text;
  const auto append = [&] { absl::StrAppend(&text, kText, kText); };
  Race(append, append);
}

// gRPC's own strings cause accepted reports in StrCat.
void ConcatenateChangingString() {
  std::string text = kText;
  Race([&] { text[0] = 'T'; },
       [&] { PARAMO_CHECK(!absl::StrCat(text, kText).empty()); });
}

// An iterator calls the hooks of tsan_rocksdb.cc, which must not order readers.
void ShareCounterBetweenReaders() {
  rocksdb::Options options;
  options.create_if_missing = true;
  rocksdb::DB* opened = nullptr;
  PARAMO_CHECK(rocksdb::DB::Open(options, "db", &opened).ok());
  const std::unique_ptr<rocksdb::DB> db(opened);
  delete db->NewIterator({});  // Initializing a local static orders threads.
  std::unique_ptr<rocksdb::Iterator> first(db->NewIterator({}));
  std::unique_ptr<rocksdb::Iterator> second(db->NewIterator({}));
  int counter = 0;
  Race(
      [&] {
        ++counter;
        first.reset();
      },
      [&] {
        second.reset();
        ++counter;
      });
}

// RocksDB reads our buffer after the sanitizer has lost the writer's stack.
void ChangeBufferLongBefore() {
  std::string value = kText;
  rocksdb::WriteBatch batch;
  volatile int filler = 0;
  Race(
      [&] {
        value[0] = 'T';
        // Twice the longest history of a thread. A repeated access is recorded
        // only after a release.
        std::atomic<int> released = 0;
        for (int i = 0; i < 1 << 22; ++i) {
          filler = i;
          released.store(i, std::memory_order_release);
        }
      },
      [&] { PARAMO_CHECK(batch.Put("key", value).ok()); });
}

// We write to a closed descriptor whose number RocksDB has reused.
void WriteToReopenedDescriptor() {
  rocksdb::Env* env = rocksdb::Env::Default();
  const int stale = ::open("ours", O_WRONLY | O_CREAT | O_CLOEXEC, 0600);
  PARAMO_CHECK(::close(stale) == 0);
  std::unique_ptr<rocksdb::WritableFile> file;
  Race([&] { PARAMO_CHECK(env->NewWritableFile("theirs", &file, {}).ok()); },
       [&] { PARAMO_CHECK(::write(stale, "x", 1) == 1); });
}

struct SeededRace {
  const char* name;
  void (*run)();
};

constexpr auto kRaces = std::to_array<SeededRace>({
    {"counter", ShareCounter},
    {"write_batch", ShareWriteBatch},
    {"str_append", ShareString},
    {"str_cat", ConcatenateChangingString},
    {"rocksdb_readers", ShareCounterBetweenReaders},
    {"lost_stack", ChangeBufferLongBefore},
    {"reopened_descriptor", WriteToReopenedDescriptor},
});

}  // namespace
}  // namespace paramo

int main(int argc, char** argv) {
  if (argc == 1) {
    for (const auto& race : paramo::kRaces) std::puts(race.name);
    return 0;
  }
  if (argc == 3 && ::chdir(argv[2]) == 0) {
    for (const auto& race : paramo::kRaces) {
      if (std::string_view(argv[1]) != race.name) continue;
      race.run();
      return 0;
    }
  }
  std::fputs("usage: paramo-seeded-races [NAME DIRECTORY]\n", stderr);
  return 2;
}
