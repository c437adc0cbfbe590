#include "client/cli/commands/table_rows.h"

#include <algorithm>
#include <utility>

#include "absl/strings/str_cat.h"
#include "client/core/control/tried.h"
#include "client/core/key_lister.h"
#include "common/base/sort_by_key.h"
#include "common/base/status.h"
#include "paramo/cluster.h"

namespace paramo::cli {

absl::Status FromClient(const Status& status) {
  if (status.ok()) return absl::OkStatus();
  // The client's own advice is `paramo status`, which would fail likewise.
  if (status.message().starts_with(client::kNobodyAnswered)) {
    return absl::UnavailableError(status.message());
  }
  return absl::Status(static_cast<absl::StatusCode>(status.code()),
                      status.ToString());
}

absl::StatusOr<std::unique_ptr<Cluster>> ConnectTo(const ClusterFlags& flags) {
  ConnectOptions options;
  options.addresses = flags.Addresses();
  options.tls_dir = tls::DirectoryOf(flags.tls);
  options.timeout = absl::ToChronoMilliseconds(flags.timeout);
  options.deadline = std::max(options.deadline, options.timeout);
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster.status()));
  return *std::move(cluster);
}

absl::StatusOr<Table> OpenSparseTable(Cluster& cluster,
                                      const std::string& name) {
  Result<Table> table = cluster.OpenTable(name);
  if (table.status().code() == Code::kNotFound) {  // the message has a hint
    return absl::NotFoundError(table.status().message());
  }
  PARAMO_RETURN_IF_ERROR(FromClient(table.status()));
  if (table->info().spec.shape.empty()) return *std::move(table);
  return absl::InvalidArgumentError(
      absl::StrCat(name,
                   " is a dense tensor, whose rows are pieces of one "
                   "array; name a sparse table"));
}

absl::StatusOr<std::vector<uint64_t>> ListKeys(Cluster& cluster,
                                               const Table& table,
                                               absl::Duration timeout) {
  client::KeyLister lister(
      cluster.core(), table,
      {.action = "list keys", .deadline = absl::ToChronoMilliseconds(timeout)});
  std::vector<uint64_t> keys;
  while (!lister.done()) PARAMO_RETURN_IF_ERROR(FromClient(lister.Next(keys)));
  SortDistinct(keys);
  return keys;
}

absl::StatusOr<TableRows> PullRows(const Table& table,
                                   std::vector<uint64_t> keys) {
  TableRows rows = {.dim = table.dim(), .keys = std::move(keys), .values = {}};
  rows.values.resize(rows.keys.size() * rows.dim);
  const size_t step = std::max<size_t>(1, kPullFloats / rows.dim);
  for (size_t at = 0; at < rows.keys.size(); at += step) {
    const size_t count = std::min(step, rows.keys.size() - at);
    PARAMO_RETURN_IF_ERROR(FromClient(table.Pull(
        {&rows.keys[at], count},
        {&rows.values[at * rows.dim], count * rows.dim}, {.codec = "f32"})));
  }
  return rows;
}

absl::StatusOr<TableRows> ReadTable(const std::vector<std::string>& addresses,
                                    const std::string& table,
                                    absl::Duration timeout,
                                    const tls::CredentialsPtr& tls) {
  ClusterFlags flags;
  flags.address = addresses;
  flags.timeout = timeout;
  flags.tls = tls;
  PARAMO_ASSIGN_OR_RETURN(const auto cluster, ConnectTo(flags));
  PARAMO_ASSIGN_OR_RETURN(const Table opened, OpenSparseTable(*cluster, table));
  PARAMO_ASSIGN_OR_RETURN(auto keys, ListKeys(*cluster, opened, timeout));
  return PullRows(opened, std::move(keys));
}

}  // namespace paramo::cli
