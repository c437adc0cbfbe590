#include "server/copy/table_sink.h"

#include <chrono>
#include <optional>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/snapshot/results.h"
#include "client/snapshot/row_loader.h"
#include "common/base/status.h"
#include "common/snapshot/chunk.h"
#include "server/copy/own_cluster_internal.h"

namespace paramo {
namespace {

constexpr std::chrono::seconds kFlushGrace{1};

absl::Status AbortIfTransient(const absl::Status& status) {
  const bool transient = absl::IsUnavailable(status) ||
                         absl::IsDeadlineExceeded(status) ||
                         absl::IsNotFound(status);
  return transient ? absl::AbortedError(status.message()) : status;
}

}  // namespace

struct TableSink::Client {
  // The cluster is destroyed first, which ends the requests that use the
  // loader's buffers.
  std::optional<client::RowLoader> loader;
  std::unique_ptr<Cluster> cluster;
};

TableSink::TableSink(OwnCluster cluster, std::function<absl::Status()> check)
    : cluster_(std::move(cluster)),
      check_(std::move(check)),
      client_(std::make_unique<Client>()) {}

// A push that reaches only some of its shards delays the next cut by seconds.
TableSink::~TableSink() {
  if (client_->cluster != nullptr) (void)client_->cluster->Flush(kFlushGrace);
}

absl::Status TableSink::Open(const Target& target, size_t record_bytes) {
  if (client_->cluster == nullptr) PARAMO_RETURN_IF_ERROR(Connect());
  const Result<Table> table = client_->cluster->OpenTable(target.name);
  if (!table.ok()) {
    // A node is denied the description of a table that it does not find.
    return absl::AbortedError(
        absl::StrCat("staging table ", target.name, " was dropped"));
  }
  if (RowRecordBytes(table->dim(), SlotFloats(table->info().spec)) !=
      record_bytes) {
    return absl::InvalidArgumentError(absl::StrCat(
        "the rows of ", target.name, " differ in size from their source"));
  }
  record_bytes_ = record_bytes;
  client_->loader.emplace(
      *client_->cluster, *table,
      client::RowLoader::Options{.moments = target.moments, .check = check_});
  return absl::OkStatus();
}

absl::Status TableSink::Append(absl::string_view records) {
  for (; !records.empty(); records.remove_prefix(record_bytes_)) {
    const absl::Status status = client_->loader->AddRow(records.data());
    if (!status.ok()) return AbortIfTransient(status);
  }
  return absl::OkStatus();
}

absl::Status TableSink::Close() {
  return AbortIfTransient(client_->loader->Flush());
}

absl::Status TableSink::Connect() {
  auto cluster = ConnectAsNode(cluster_, check_);
  if (!cluster.ok()) return AbortIfTransient(cluster.status());
  client_->cluster = *std::move(cluster);
  return absl::OkStatus();
}

}  // namespace paramo
