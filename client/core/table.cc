#include "paramo/table.h"

#include <utility>

#include "client/core/core.h"
#include "client/core/lifetime/caller.h"
#include "paramo/tensor.h"

namespace paramo {

using client::CallOptions;
using client::Core;
using client::RunBlocking;

namespace {

CallOptions ToCall(const PullOptions& options) {
  CallOptions call;
  call.clock = options.clock;
  call.codec = options.codec;
  call.deadline = options.deadline;
  return call;
}

CallOptions ToCall(const PushOptions& options) {
  CallOptions call;
  call.clock = options.clock;
  call.codec = options.codec;
  call.examples = options.examples;
  call.is_admitted = options.is_admitted;
  call.deadline = options.deadline;
  return call;
}

}  // namespace

inline namespace sdk {

// ---- Parts ------------------------------------------------------------------

PullPart::PullPart(const Table& table, InputSpan<uint64_t> keys,
                   std::span<float> rows)
    : handle(table.handle_),
      keys(keys),
      rows(rows),
      given_keys(std::move(keys)) {}

PullPart::PullPart(const Tensor& tensor, std::span<float> values)
    : handle(tensor.handle_), whole(true), rows(values) {}

PushPart::PushPart(const Table& table, InputSpan<uint64_t> keys,
                   InputSpan<float> grads)
    : handle(table.handle_),
      keys(keys),
      grads(grads),
      given_keys(std::move(keys)),
      given_grads(std::move(grads)) {}

PushPart::PushPart(const Tensor& tensor, InputSpan<float> grads)
    : handle(tensor.handle_),
      whole(true),
      grads(grads),
      given_grads(std::move(grads)) {}

// ---- Several tables ---------------------------------------------------------

// Pulls carry the session of earlier pushes, so that they see them; before the
// first push there is nothing to see, and no session is opened for them.
Future<Status> Cluster::PullAsync(std::span<const PullPart> parts,
                                  const PullOptions& options) {
  return core_->Pull(parts, core_->OpenedSession(), ToCall(options));
}

Future<Result<PushAck>> Cluster::PushAsync(std::span<const PushPart> parts,
                                           const PushOptions& options) {
  return core_->Push(parts, {}, ToCall(options));
}

Future<Result<PushAck>> Cluster::PushPullAsync(std::span<const PushPart> pushes,
                                               std::span<const PullPart> pulls,
                                               const PushOptions& options) {
  return core_->Push(pushes, pulls, ToCall(options));
}

Status Cluster::Pull(std::span<const PullPart> parts,
                     const PullOptions& options) {
  return RunBlocking([&] { return PullAsync(parts, options); });
}

Result<PushAck> Cluster::Push(std::span<const PushPart> parts,
                              const PushOptions& options) {
  return RunBlocking([&] { return PushAsync(parts, options); });
}

Result<PushAck> Cluster::PushPull(std::span<const PushPart> pushes,
                                  std::span<const PullPart> pulls,
                                  const PushOptions& options) {
  return RunBlocking([&] { return PushPullAsync(pushes, pulls, options); });
}

// ---- Table ------------------------------------------------------------------

const TableInfo& Table::info() const { return handle_->info; }

Future<Status> Table::PullAsync(InputSpan<uint64_t> keys, std::span<float> rows,
                                const PullOptions& options) const {
  Core& core = *handle_->core;
  const PullPart part(*this, keys, rows);
  return core.Pull({&part, 1}, core.OpenedSession(), ToCall(options));
}

Future<Result<PushAck>> Table::PushAsync(InputSpan<uint64_t> keys,
                                         InputSpan<float> grads,
                                         const PushOptions& options) const {
  const PushPart part(*this, keys, grads);
  return handle_->core->Push({&part, 1}, {}, ToCall(options));
}

Future<Result<PushAck>> Table::PushPullAsync(InputSpan<uint64_t> push_keys,
                                             InputSpan<float> grads,
                                             InputSpan<uint64_t> pull_keys,
                                             std::span<float> rows,
                                             const PushOptions& options) const {
  const PushPart push(*this, push_keys, grads);
  const PullPart pull(*this, pull_keys, rows);
  return handle_->core->Push({&push, 1}, {&pull, 1}, ToCall(options));
}

Status Table::Pull(std::span<const uint64_t> keys, std::span<float> rows,
                   const PullOptions& options) const {
  return RunBlocking([&] { return PullAsync(keys, rows, options); });
}

Result<PushAck> Table::Push(std::span<const uint64_t> keys,
                            std::span<const float> grads,
                            const PushOptions& options) const {
  return RunBlocking([&] { return PushAsync(keys, grads, options); });
}

Result<PushAck> Table::PushPull(std::span<const uint64_t> push_keys,
                                std::span<const float> grads,
                                std::span<const uint64_t> pull_keys,
                                std::span<float> rows,
                                const PushOptions& options) const {
  return RunBlocking([&] {
    return PushPullAsync(push_keys, grads, pull_keys, rows, options);
  });
}

// ---- Tensor -----------------------------------------------------------------

const TableInfo& Tensor::info() const { return handle_->info; }

uint64_t Tensor::size() const { return handle_->elements; }

Future<Status> Tensor::PullAsync(std::span<float> values,
                                 const PullOptions& options) const {
  Core& core = *handle_->core;
  const PullPart part(*this, values);
  return core.Pull({&part, 1}, core.OpenedSession(), ToCall(options));
}

Future<Result<PushAck>> Tensor::PushAsync(InputSpan<float> grads,
                                          const PushOptions& options) const {
  const PushPart part(*this, grads);
  return handle_->core->Push({&part, 1}, {}, ToCall(options));
}

Status Tensor::Pull(std::span<float> values, const PullOptions& options) const {
  return RunBlocking([&] { return PullAsync(values, options); });
}

Result<PushAck> Tensor::Push(std::span<const float> grads,
                             const PushOptions& options) const {
  return RunBlocking([&] { return PushAsync(grads, options); });
}

}  // namespace sdk
}  // namespace paramo
