// A table without a server: the index, gather, and push by every rule. Batches
// of 1024 uniformly random keys, sorted as the client sends them, over 2^20
// rows or $PARAMO_MICRO_ROWS; in one shard, or in 64 as servers have them,
// where a batch is 64 sections of 16 keys.
#include <time.h>

#include <algorithm>
#include <cstdlib>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <tuple>
#include <vector>

#include "absl/time/time.h"
#include "benchmark/benchmark.h"
#include "common/base/random.h"
#include "server/table/table_shard.h"

namespace paramo {
namespace {

constexpr uint32_t kDim = 64;
constexpr size_t kBatch = 1024;
// Half a million keys, so that no batch stays cached.
constexpr size_t kBatchesMax = 512;
constexpr size_t kShards = 64;

size_t RowCount() {
  const char* rows = std::getenv("PARAMO_MICRO_ROWS");
  return rows == nullptr ? size_t{1} << 20 : std::strtoul(rows, nullptr, 10);
}

// Processor time of this thread.
absl::Duration ThreadTime() {
  timespec now;
  clock_gettime(CLOCK_THREAD_CPUTIME_ID, &now);
  return absl::DurationFromTimespec(now);
}

using Shards = std::vector<std::unique_ptr<TableShard>>;

// Calls `act` with each shard that has keys of the sorted `batch`, with those
// keys, and with where they begin.
template <typename Act>
void ForEachSection(const Shards& shards, const std::vector<Key>& batch,
                    Act act) {
  const auto shard_of = [&](Key key) {
    return static_cast<size_t>(
        static_cast<unsigned __int128>(key) * shards.size() >> 64);
  };
  for (size_t at = 0, end; at < batch.size(); at = end) {
    const size_t shard = shard_of(batch[at]);
    for (end = at + 1; end < batch.size(); ++end) {
      if (shard_of(batch[end]) != shard) break;
    }
    act(*shards[shard], absl::MakeSpan(batch).subspan(at, end - at), at);
  }
}

Shards MakeShards(const std::string& rule, uint32_t dim, size_t count) {
  TableConfig config;
  config.name = "bench";
  config.dim = dim;
  config.rule = std::move(*MakeRule(rule, {}));
  config.initializer = {.kind = Initializer::Kind::kUniform, .a = 0.1};
  config.seed = 1;
  Shards shards(count);
  for (auto& shard : shards) {
    shard = std::make_unique<TableShard>(config, /*shard=*/0);
  }
  return shards;
}

Shards MakeTable(const std::string& rule, uint32_t dim, size_t shard_count) {
  Shards shards = MakeShards(rule, dim, shard_count);
  const std::vector<float> grad(dim, 0.01f);
  const std::vector<const float*> grads(kBatch, grad.data());
  std::vector<Key> keys(kBatch);
  for (size_t at = 0; at < RowCount(); at += kBatch) {
    for (size_t i = 0; i < kBatch; ++i) keys[i] = Mix64(at + i);
    std::sort(keys.begin(), keys.end());
    ForEachSection(
        shards, keys,
        [&](TableShard& shard, absl::Span<const Key> section, size_t) {
          shard.Apply(section, grads.data(), {.lsn = 1});
        });
  }
  return shards;
}

// The library calls a benchmark several times before one that counts, in the
// order of registration: the last table is kept, and no other.
const Shards& TableOf(const std::string& rule, uint32_t dim,
                      size_t shard_count = 1) {
  static std::tuple<std::string, uint32_t, size_t> name;
  static Shards table;
  const auto wanted = std::tuple(rule, dim, shard_count);
  if (name != wanted) {
    table.clear();  // before the next is made
    table = MakeTable(rule, dim, shard_count);
    name = wanted;
  }
  return table;
}

// Keys of rows that are there, or, from RowCount() on, of none.
std::vector<std::vector<Key>> MakeBatches(uint64_t first = 0) {
  BitGen gen(/*seed=*/7);
  std::vector<std::vector<Key>> batches(
      std::clamp<size_t>(RowCount() / kBatch, 1, kBatchesMax));
  for (std::vector<Key>& batch : batches) {
    std::set<Key> keys;
    while (keys.size() < kBatch) {
      keys.insert(Mix64(first + gen.Below(RowCount())));
    }
    batch.assign(keys.begin(), keys.end());
  }
  return batches;
}

void CountRows(benchmark::State& state) {
  state.SetItemsProcessed(state.iterations() * static_cast<int64_t>(kBatch));
}

void GatherBatches(benchmark::State& state, uint64_t first_key,
                   size_t shard_count = 1) {
  const auto dim = static_cast<uint32_t>(state.range(0));
  const Shards& table = TableOf("sgd", dim, shard_count);
  const auto batches = MakeBatches(first_key);
  std::vector<uint8_t> out(kBatch * dim * sizeof(float));
  size_t at = 0;
  for (auto _ : state) {
    ForEachSection(
        table, batches[at++ % batches.size()],
        [&](TableShard& shard, absl::Span<const Key> section, size_t first) {
          shard.Gather(section, out.data() + first * dim * sizeof(float));
        });
    benchmark::DoNotOptimize(out.data());
  }
  CountRows(state);
}

// With rows of one float, little more than the index.
void Gather(benchmark::State& state) { GatherBatches(state, 0); }
BENCHMARK(Gather)->Arg(1)->Arg(16)->Arg(64);

void GatherSections(benchmark::State& state) {
  GatherBatches(state, 0, kShards);
}
BENCHMARK(GatherSections)->Arg(16)->Arg(64);

// Rows that are not there: the index, and the initializer.
void GatherMissing(benchmark::State& state) {
  GatherBatches(state, RowCount());
}
BENCHMARK(GatherMissing)->Arg(1)->Arg(64);

// Gradients lie in one array, as they do in a message.
struct Gradients {
  std::vector<float> values;
  std::vector<const float*> rows = std::vector<const float*>(kBatch);
  explicit Gradients(uint32_t dim) : values(kBatch * dim, 0.01f) {
    for (size_t i = 0; i < kBatch; ++i) rows[i] = values.data() + i * dim;
  }
};

void Push(benchmark::State& state, const std::string& rule, uint32_t dim,
          size_t shard_count) {
  const Shards& table = TableOf(rule, dim, shard_count);
  const auto batches = MakeBatches();
  const Gradients gradients(dim);
  static Lsn lsn = 1;
  size_t at = 0;
  for (auto _ : state) {
    ++lsn;
    ForEachSection(
        table, batches[at++ % batches.size()],
        [&](TableShard& shard, absl::Span<const Key> section, size_t first) {
          shard.Apply(section, gradients.rows.data() + first, {.lsn = lsn});
        });
  }
  CountRows(state);
}
const bool kPushes = [] {
  for (const RuleInfo& rule : ListRules()) {
    benchmark::RegisterBenchmark(("Push/" + std::string(rule.name)).c_str(),
                                 Push, std::string(rule.name), kDim,
                                 /*shard_count=*/1);
  }
  benchmark::RegisterBenchmark("PushSections/adagrad", Push, "adagrad", kDim,
                               kShards);
  benchmark::RegisterBenchmark("PushSections/sgd_16", Push, "sgd", 16, kShards);
  return true;
}();

// One shard of 10^8 rows in 64 grows from nothing, 16 rows at a time:
// longest_us is what the longest push took, processor time, for that long
// nobody else of the shard is served.
void Growth(benchmark::State& state) {
  constexpr size_t kSection = 16;
  const size_t rows = std::min(RowCount(), size_t{1'600'000});
  const std::vector<float> grad(kSection, 0.01f);
  const std::vector<const float*> grads(kSection, grad.data());
  absl::Duration longest;
  for (auto _ : state) {
    const Shards shards = MakeShards("sgd", /*dim=*/kSection, /*count=*/1);
    std::vector<Key> keys(kSection);
    for (size_t at = 0; at < rows; at += kSection) {
      for (size_t i = 0; i < kSection; ++i) keys[i] = Mix64(at + i);
      const absl::Duration begin = ThreadTime();
      shards.front()->Apply(keys, grads.data(), {.lsn = 1});
      longest = std::max(longest, ThreadTime() - begin);
    }
  }
  state.counters["longest_us"] = absl::ToDoubleMicroseconds(longest);
}
BENCHMARK(Growth)->Iterations(1);

// Finding that unsorted keys are distinct, which sorted ones show by
// themselves.
void UnsortedKeys(benchmark::State& state) {
  std::vector<Key> keys(kBatch);
  for (size_t i = 0; i < kBatch; ++i) keys[i] = Mix64(i);
  const float grad[kDim] = {};
  const std::vector<const float*> grads(kBatch, grad);
  DistinctKeys distinct;
  for (auto _ : state) {
    distinct.Set(keys, grads.data(), kDim);
    benchmark::DoNotOptimize(distinct.keys().data());
  }
  CountRows(state);
}
BENCHMARK(UnsortedKeys);

// What the reject policy adds to a push.
void CheckFinite(benchmark::State& state) {
  const TableShard& table = *TableOf("sgd", kDim).front();
  const auto batches = MakeBatches();
  const Gradients gradients(kDim);
  size_t at = 0;
  for (auto _ : state) {
    benchmark::DoNotOptimize(table.CheckFinite(batches[at++ % batches.size()],
                                               gradients.rows.data()));
  }
  CountRows(state);
}
BENCHMARK(CheckFinite);

// A pull of rows that nobody has pushed.
void FillInitializer(benchmark::State& state, Initializer::Kind kind) {
  const Initializer initializer{.kind = kind, .a = 0.1};
  std::vector<float> out(kDim);
  Key key = 0;
  for (auto _ : state) {
    initializer.Fill(/*seed=*/1, key++, out.data(), kDim);
    benchmark::DoNotOptimize(out.data());
  }
  state.SetItemsProcessed(state.iterations());
}
BENCHMARK_CAPTURE(FillInitializer, uniform, Initializer::Kind::kUniform);
BENCHMARK_CAPTURE(FillInitializer, normal, Initializer::Kind::kNormal);

}  // namespace
}  // namespace paramo
