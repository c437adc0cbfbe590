// The pulls that return their rows, and borrow nothing from their caller.
#include <memory>
#include <type_traits>
#include <utility>
#include <vector>

#include "client/core/core.h"
#include "client/core/job/job_core.h"
#include "client/core/lifetime/caller.h"

namespace paramo {
namespace {

// Calls start(pulls) with arrays of its own. `Rows` is RowsByPart, or the rows
// of the only part.
template <typename Rows, typename Start>
Future<Result<Rows>> PullOwned(client::Core& core,
                               std::span<const RowsPart> parts, Start start) {
  struct Arrays {
    std::vector<PullPart> pulls;
    RowsByPart rows;
  };
  const auto arrays = std::make_shared<Arrays>();  // shared with the callback
  for (const RowsPart& part : parts) {
    PullPart& pull = arrays->pulls.emplace_back(part.pull);
    if (pull.plan == nullptr && pull.given_keys.owner() == nullptr) {
      pull.given_keys = std::vector(pull.keys.begin(), pull.keys.end());
      pull.keys = pull.given_keys;
    }
    const client::TableHandle& table = *pull.handle;
    pull.rows = arrays->rows.emplace_back(
        pull.whole ? table.elements : pull.keys.size() * table.info.spec.dim);
  }
  auto promise = core.MakePromise<Result<Rows>>();
  Future<Result<Rows>> future = promise.future();
  Future<Status> pulled = start(arrays->pulls);
  client::Core::DropHookOf(future) = client::Core::DropHookOf(pulled);
  pulled.then([arrays, promise](const Status& status) mutable {
    if (!status.ok()) return promise.Set(status);
    if constexpr (std::is_same_v<Rows, RowsByPart>) {
      promise.Set(std::move(arrays->rows));
    } else {
      promise.Set(std::move(arrays->rows.front()));
    }
  });
  return future;
}

}  // namespace

inline namespace sdk {

Future<Result<std::vector<float>>> Table::PullRowsAsync(
    std::span<const uint64_t> keys, const PullOptions& options) const {
  return PullOwned<std::vector<float>>(
      *handle_->core, {{RowsPart(*this, keys)}}, [&](const auto& pulls) {
        return PullAsync(pulls[0].keys, pulls[0].rows, options);
      });
}

Result<std::vector<float>> Table::PullRows(std::span<const uint64_t> keys,
                                           const PullOptions& options) const {
  return client::RunBlocking([&] { return PullRowsAsync(keys, options); });
}

Future<Result<std::vector<float>>> Tensor::PullRowsAsync(
    const PullOptions& options) const {
  return PullOwned<std::vector<float>>(
      *handle_->core, {{RowsPart(*this)}},
      [&](const auto& pulls) { return PullAsync(pulls[0].rows, options); });
}

Result<std::vector<float>> Tensor::PullRows(const PullOptions& options) const {
  return client::RunBlocking([&] { return PullRowsAsync(options); });
}

Future<Result<RowsByPart>> Cluster::PullRowsAsync(
    std::span<const RowsPart> parts, const PullOptions& options) {
  return PullOwned<RowsByPart>(*core_, parts, [&](const auto& pulls) {
    return PullAsync(pulls, options);
  });
}

Result<RowsByPart> Cluster::PullRows(std::span<const RowsPart> parts,
                                     const PullOptions& options) {
  return client::RunBlocking([&] { return PullRowsAsync(parts, options); });
}

Future<Result<RowsByPart>> Job::PullRowsAsync(
    std::span<const RowsPart> parts, uint64_t clock,
    std::chrono::milliseconds deadline, const std::string& codec) {
  return PullOwned<RowsByPart>(core_->core(), parts, [&](const auto& pulls) {
    return PullAsync(pulls, clock, deadline, codec);
  });
}

Result<RowsByPart> Job::PullRows(std::span<const RowsPart> parts,
                                 uint64_t clock,
                                 std::chrono::milliseconds deadline,
                                 const std::string& codec) {
  return client::RunBlocking(
      [&] { return PullRowsAsync(parts, clock, deadline, codec); });
}

}  // namespace sdk
}  // namespace paramo
