#include "client/cli/commands/table_rows.h"

#include <algorithm>
#include <map>
#include <utility>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "client/core/control/tried.h"
#include "common/base/status.h"
#include "common/clock/deadline.h"
#include "paramo/cluster.h"
#include "paramo/v1/admin.pb.h"
#include "paramo/v1/cluster.pb.h"

namespace paramo::cli {
namespace {

constexpr absl::Duration kAskAgainAfter = absl::Milliseconds(100);

// Where each shard is served; empty where nobody leads it.
absl::StatusOr<std::vector<std::string>> Primaries(client::Control& control,
                                                   absl::Duration timeout) {
  PARAMO_ASSIGN_OR_RETURN(auto state, control.State(timeout));
  std::map<uint32_t, std::string> addresses;
  for (const v1::Server& server : state->servers()) {
    addresses[server.id()] = server.address();
  }
  std::vector<std::string> primaries;
  for (const v1::Shard& shard : state->shards()) {
    primaries.push_back(addresses[shard.primary()]);
  }
  return primaries;
}

// Some keys of a shard. Where whoever is in `primaries` does not serve it, any
// more or yet, these are read anew until somebody does, or `timeout`.
client::Answer<v1::ListKeysReply> ListSome(
    client::Control& control, uint32_t table, uint32_t shard, uint64_t from,
    absl::Duration timeout, std::vector<std::string>& primaries) {
  const SteadyClock clock;
  const Deadline deadline(clock, timeout);
  client::LastCause errors;
  while (true) {
    client::Answer<v1::ListKeysReply> reply = absl::UnavailableError(
        absl::StrCat("nobody serves shard ", shard, "; `paramo shard describe ",
                     shard, "` says why"));
    if (shard < primaries.size() && !primaries[shard].empty()) {
      reply = control.ListKeys(primaries[shard], table, shard, from,
                               /*limit=*/0, deadline.left());
    }
    const bool may_pass = absl::IsNotFound(reply.status()) ||
                          absl::IsUnavailable(reply.status()) ||
                          absl::IsResourceExhausted(reply.status());
    if (reply.ok()) return reply;
    absl::Status error = errors.Explain(reply.status());
    if (!may_pass || !deadline.SleepBeforeRetry(kAskAgainAfter)) return error;
    auto current = Primaries(control, deadline.left());
    if (!current.ok()) return errors.Explain(current.status());
    primaries = *std::move(current);
  }
}

}  // namespace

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

absl::StatusOr<std::vector<uint64_t>> ListKeys(client::Control& control,
                                               uint32_t table,
                                               absl::Duration timeout) {
  PARAMO_ASSIGN_OR_RETURN(std::vector<std::string> primaries,
                          Primaries(control, timeout));
  std::vector<uint64_t> keys;
  for (uint32_t shard = 0; shard < primaries.size(); ++shard) {
    uint64_t from = 0;
    for (bool more = true; more;) {
      PARAMO_ASSIGN_OR_RETURN(auto reply, ListSome(control, table, shard, from,
                                                   timeout, primaries));
      const size_t count = reply->keys().size() / sizeof(uint64_t);
      const size_t old = keys.size();
      keys.resize(old + count);
      reply->keys().copy(reinterpret_cast<char*>(keys.data() + old),
                         count * sizeof(uint64_t));
      more = reply->more();
      from = reply->next();
    }
  }
  std::sort(keys.begin(), keys.end());
  return keys;
}

absl::StatusOr<TableRows> ReadTable(const std::vector<std::string>& addresses,
                                    const std::string& table,
                                    absl::Duration timeout,
                                    const tls::CredentialsPtr& tls) {
  client::Control control(addresses, tls);
  PARAMO_ASSIGN_OR_RETURN(auto described,
                          control.DescribeTable(table, timeout));
  if (described->spec().has_tensor()) {
    return absl::InvalidArgumentError(
        absl::StrCat(table,
                     " is a dense tensor, whose rows are pieces of one "
                     "array; name a sparse table"));
  }
  ConnectOptions options;
  options.addresses = absl::StrJoin(addresses, ",");
  options.tls_dir = tls::DirectoryOf(tls);
  options.timeout =
      std::chrono::milliseconds(absl::ToInt64Milliseconds(timeout));
  options.deadline = std::max(options.deadline, options.timeout);
  auto cluster = Cluster::Connect(options);
  PARAMO_RETURN_IF_ERROR(FromClient(cluster.status()));
  auto opened = (*cluster)->OpenTable(table);
  PARAMO_RETURN_IF_ERROR(FromClient(opened.status()));
  TableRows rows;
  rows.dim = opened->dim();
  PARAMO_ASSIGN_OR_RETURN(rows.keys,
                          ListKeys(control, described->id(), timeout));
  rows.values.resize(rows.keys.size() * rows.dim);
  const std::span<const uint64_t> keys(rows.keys);
  const std::span<float> values(rows.values);
  const size_t step = std::max<size_t>(1, kPullFloats / rows.dim);
  for (size_t at = 0; at < keys.size(); at += step) {
    const size_t count = std::min(step, keys.size() - at);
    PARAMO_RETURN_IF_ERROR(FromClient(opened->Pull(
        keys.subspan(at, count),
        values.subspan(at * rows.dim, count * rows.dim), {.codec = "f32"})));
  }
  return rows;
}

}  // namespace paramo::cli
