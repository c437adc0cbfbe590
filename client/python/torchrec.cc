#include "client/python/torchrec.h"

#include <algorithm>
#include <cmath>
#include <cstdio>
#include <cstring>
#include <map>
#include <memory>
#include <mutex>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "paramo/cluster.h"

namespace paramo {
namespace {

// A row that was pushed ends with this mark: a row that was not is all zeros,
// and a pull cannot tell otherwise.
constexpr float kThere = 1;

void Complain(const char* what, const Status& status) {
  std::fprintf(stderr, "paramo: torchrec's %s: %s\n", what,
               status.ToString().c_str());
}

// Of one column and one state of a table of torchrec's. An invalid name is
// replaced by its valid characters and its FNV-1a hash.
std::string TableName(const std::string& table, int64_t column,
                      uint32_t state) {
  const std::string suffix =
      ".c" + std::to_string(column) + ".s" + std::to_string(state);
  std::string valid;
  uint64_t hash = 0xcbf29ce484222325;
  for (char c : table) {
    hash = (hash ^ static_cast<unsigned char>(c)) * 0x100000001b3;
    if (c >= 'A' && c <= 'Z') c += 'a' - 'A';
    if ((c >= 'a' && c <= 'z') || (c >= '0' && c <= '9') ||
        (!valid.empty() && (c == '.' || c == '_' || c == '-'))) {
      valid += c;
    }
  }
  if (valid == table && !valid.empty() && valid.size() + suffix.size() <= 128) {
    return table + suffix;
  }
  return (valid.empty() ? "t" : valid.substr(0, 64)) + "-" +
         std::to_string(hash) + suffix;
}

// A connection, and the tables that it has opened. Threads: any.
class Io {
 public:
  explicit Io(std::unique_ptr<Cluster> cluster)
      : cluster_(std::move(cluster)) {}

  // `floats` of a row without its mark; 0 opens only.
  Result<Table> Open(const std::string& name, uint32_t floats) {
    std::lock_guard<std::mutex> lock(mu_);
    const auto known = tables_.find(name);
    if (known != tables_.end()) return known->second;
    TableSpec spec;
    spec.name = name;
    spec.dim = floats + 1;
    spec.rule = {"sgd", {{"lr", 1}}};
    spec.seed = 1;
    auto table =
        floats == 0 ? cluster_->OpenTable(name) : cluster_->CreateTable(spec);
    if (table.ok()) tables_.emplace(name, *table);
    return table;
  }

 private:
  const std::unique_ptr<Cluster> cluster_;
  std::mutex mu_;
  std::map<std::string, Table> tables_;
};

std::vector<uint64_t> Keys(const int64_t* ids, uint32_t count) {
  return {ids, ids + count};
}

// Overwrites rows. The last row of a repeated key wins.
Status Store(const Table& table, std::span<const uint64_t> keys,
             std::span<const float> values) {
  std::map<uint64_t, size_t> last;
  for (size_t i = 0; i < keys.size(); ++i) last[keys[i]] = i;
  std::vector<uint64_t> distinct;
  std::vector<float> rows;
  for (const auto& [key, i] : last) {
    const auto row = values.subspan(i * table.dim(), table.dim());
    distinct.push_back(key);
    rows.insert(rows.end(), row.begin(), row.end());
  }
  return table.Assign(distinct, rows).status();
}

// ---- Pull -------------------------------------------------------------------

// Reports a row only if all of its states were fetched.
Status PullColumn(Io& io, const IOPullParameter& cfg, uint32_t column) {
  const int64_t column_id = cfg.num_cols == 0 ? -1 : cfg.col_ids[column];
  const std::vector<uint64_t> keys = Keys(cfg.global_ids, cfg.num_global_ids);
  std::vector<std::vector<float>> states(cfg.num_optimizer_states);
  std::vector<size_t> found(keys.size());
  for (uint32_t state = 0; state < states.size(); ++state) {
    auto table = io.Open(TableName(cfg.table_name, column_id, state), 0);
    if (table.status().code() == Code::kNotFound) continue;
    if (!table.ok()) return table.status();
    std::vector<float>& rows = states[state];
    rows.resize(keys.size() * table->dim());
    if (Status status = table->Pull(keys, rows); !status.ok()) return status;
    for (size_t i = 0; i < keys.size(); ++i) {
      if (rows[(i + 1) * table->dim() - 1] == kThere) ++found[i];
    }
  }
  Status result;
  for (uint32_t i = 0; i < keys.size(); ++i) {
    if (found[i] == 0) continue;
    if (found[i] < states.size()) {
      result =
          Status(Code::kDataLoss, "rows of " + std::string(cfg.table_name) +
                                      " lack a state and were left out");
      continue;
    }
    for (uint32_t state = 0; state < states.size(); ++state) {
      const size_t dim = states[state].size() / keys.size();
      cfg.on_global_id_fetched(
          cfg.on_complete_context, i * std::max(cfg.num_cols, 1u) + column,
          state, &states[state][i * dim], (dim - 1) * sizeof(float));
    }
  }
  return result;
}

// ---- Push -------------------------------------------------------------------

// The rows of one column and state, each with its mark. All have one width.
Status Collect(const IOPushParameter& cfg, uint32_t column, uint32_t state,
               std::vector<float>& rows) {
  const uint32_t columns = cfg.num_cols == 0 ? 1 : cfg.num_cols;
  uint64_t width = 0;
  for (uint32_t i = 0; i < cfg.num_global_ids; ++i) {
    const size_t at =
        (size_t{i} * columns + column) * cfg.num_optimizer_states + state;
    if (at + 1 >= cfg.num_offsets) {
      return Status(Code::kInvalidArgument, "there are too few offsets");
    }
    const uint64_t bytes = cfg.offsets[at + 1] - cfg.offsets[at];
    if (i == 0) width = bytes;
    if (bytes != width || bytes == 0 || bytes % sizeof(float) != 0) {
      return Status(Code::kInvalidArgument,
                    "rows are of float32, all of one width");
    }
    const size_t begin = rows.size();
    rows.resize(begin + bytes / sizeof(float));
    std::memcpy(rows.data() + begin,
                static_cast<const char*>(cfg.data) + cfg.offsets[at], bytes);
    rows.push_back(kThere);
  }
  return Status();
}

// Checks all states before it stores any.
Status PushColumn(Io& io, const IOPushParameter& cfg, uint32_t column) {
  const int64_t column_id = cfg.num_cols == 0 ? -1 : cfg.col_ids[column];
  const std::vector<uint64_t> keys = Keys(cfg.global_ids, cfg.num_global_ids);
  std::vector<std::pair<Table, std::vector<float>>> states;
  for (uint32_t state = 0; state < cfg.num_optimizer_states; ++state) {
    std::vector<float> rows;
    if (Status status = Collect(cfg, column, state, rows); !status.ok()) {
      return status;
    }
    if (!std::all_of(rows.begin(), rows.end(),
                     [](float x) { return std::isfinite(x); })) {
      return Status(Code::kInvalidArgument, "a row has a NaN or an infinity");
    }
    const size_t dim = rows.size() / keys.size();
    auto table = io.Open(
        TableName(cfg.table_name, column_id, cfg.optimizer_state_ids[state]),
        dim - 1);
    if (!table.ok()) return table.status();
    if (table->dim() != dim) {
      return Status(Code::kInvalidArgument,
                    "the stored rows have another width");
    }
    states.emplace_back(*table, std::move(rows));
  }
  for (const auto& [table, rows] : states) {
    if (Status status = Store(table, keys, rows); !status.ok()) return status;
  }
  return Status();
}

// Calls `each` for every column and prints its failures.
template <typename Parameter, typename Each>
void ForAll(const char* what, void* instance, const Parameter& cfg, Each each) {
  if (instance == nullptr) {
    return Complain(what, Status(Code::kUnavailable, "IO_Initialize failed"));
  }
  if (cfg.num_global_ids == 0) return;
  for (uint32_t column = 0; column < std::max(cfg.num_cols, 1u); ++column) {
    const Status status = each(*static_cast<Io*>(instance), cfg, column);
    if (!status.ok()) Complain(what, status);
  }
}

}  // namespace
}  // namespace paramo

#define PARAMO_EXPORT __attribute__((visibility("default")))

extern "C" {

PARAMO_EXPORT const char* IO_type = "paramo";

PARAMO_EXPORT void* IO_Initialize(const char* cfg) {
  paramo::ConnectOptions options;
  options.addresses = cfg;
  auto cluster = paramo::Cluster::Connect(options);
  if (cluster.ok()) return new paramo::Io(*std::move(cluster));
  paramo::Complain("IO_Initialize", cluster.status());
  return nullptr;
}

PARAMO_EXPORT void IO_Finalize(void* instance) {
  delete static_cast<paramo::Io*>(instance);
}

PARAMO_EXPORT void IO_Pull(void* instance, IOPullParameter cfg) {
  paramo::ForAll("IO_Pull", instance, cfg, paramo::PullColumn);
  cfg.on_all_fetched(cfg.on_complete_context);
}

PARAMO_EXPORT void IO_Fetch(void* instance, IOPullParameter cfg) {
  IO_Pull(instance, cfg);
}

PARAMO_EXPORT void IO_Push(void* instance, IOPushParameter cfg) {
  paramo::ForAll("IO_Push", instance, cfg, paramo::PushColumn);
  cfg.on_push_complete(cfg.on_complete_context);
}
}
