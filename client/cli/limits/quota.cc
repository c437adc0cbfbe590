#include "client/cli/limits/quota.h"

#include <algorithm>
#include <cmath>
#include <cstdint>
#include <string>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_replace.h"
#include "absl/strings/strip.h"
#include "client/cli/cluster_control.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/config/value.h"
#include "paramo/v1/control.pb.h"

namespace paramo::cli {
namespace {

constexpr char kPerSecond[] = "/s";

// Returns 0 for no limit. It accepts what the commands print, such as "5 MB/s".
absl::StatusOr<uint64_t> ParseQuotaLimit(const char* flag,
                                         absl::string_view text,
                                         const char* unit) {
  if (text == "none") return 0;
  // A smaller number is probably missing its unit.
  constexpr IntRange kRange = {1000, int64_t{1} << 60};
  const absl::StatusOr<int64_t> bytes = ParseSize(
      absl::StrReplaceAll(absl::StripSuffix(text, unit), {{" ", ""}}), kRange);
  if (bytes.ok()) return static_cast<uint64_t>(*bytes);
  return absl::InvalidArgumentError(
      absl::StrCat(flag, ": ", bytes.status().message(),
                   "; give a size, such as 50MB, or `none`"));
}

Cell QuotaBytesCell(uint64_t bytes, const char* unit) {
  Cell cell(bytes);
  cell.text = HumanBytes(static_cast<double>(bytes)) + unit;
  return cell;
}

Cell QuotaLimitCell(uint64_t bytes, const char* unit) {
  Cell cell = QuotaBytesCell(bytes, unit);
  if (bytes == 0) cell.text = "none";
  return cell;
}

const char* QuotaStateOf(const v1::QuotaUse& use) {
  if (use.quota().stage() != v1::Quota::OPEN) return "full";
  if (use.wait_seconds() > 0) return "throttled";
  return use.is_partial() ? "counting" : "ok";
}

}  // namespace

Records QuotaRecords(const v1::ListQuotasReply& list) {
  Records records({"prefix", "stored", "stored_limit", "rate", "rate_limit",
                   "wait_ms", "state"});
  for (const v1::QuotaUse& use : list.quotas()) {
    const v1::Quota& quota = use.quota();
    records.Add(
        {quota.prefix(), QuotaBytesCell(use.stored_bytes(), ""),
         QuotaLimitCell(quota.stored_bytes(), ""),
         QuotaBytesCell(std::llround(use.bytes_per_second()), kPerSecond),
         QuotaLimitCell(quota.bytes_per_second(), kPerSecond),
         std::llround(1000 * use.wait_seconds()), QuotaStateOf(use)});
  }
  return records;
}

int RunQuotaSet(const Args& args) {
  ClusterFlags flags;
  std::string prefix;
  std::string bytes;
  std::string rate;
  v1::SetQuotaRequest request;
  Config config("paramo quota set",
                "limits the tables whose names start with a prefix");
  config.Positional("prefix", prefix, "the start of the names, such as `ads.`");
  config.Text("bytes", bytes, "stored bytes, without replicas; or `none`")
      .Unit("SIZE")
      .FlagOnly();
  config.Text("rate", rate, "bytes pulled and pushed per second; or `none`")
      .Unit("SIZE")
      .FlagOnly();
  config.Check([&]() -> absl::Status {
    if (bytes.empty() && rate.empty()) {
      return absl::InvalidArgumentError("give --bytes, --rate or both");
    }
    if (!bytes.empty()) {
      PARAMO_ASSIGN_OR_RETURN(const uint64_t limit,
                              ParseQuotaLimit("--bytes", bytes, ""));
      request.set_stored_bytes(limit);
    }
    if (!rate.empty()) {
      PARAMO_ASSIGN_OR_RETURN(const uint64_t limit,
                              ParseQuotaLimit("--rate", rate, kPerSecond));
      request.set_bytes_per_second(limit);
    }
    return absl::OkStatus();
  });
  flags.AddTo(config);
  config.Example("paramo quota set ads. --bytes 200GB --rate 100MB");
  config.Example("paramo quota set ads. --rate none");
  if (auto status = config.ParseMain(args)) return *status;
  request.set_prefix(prefix);
  const auto quota = ClusterControl(flags).SetQuota(request, flags.timeout);
  if (!quota.ok()) return Fail(quota.status());
  const Cell stored = QuotaLimitCell((*quota)->stored_bytes(), "");
  const Cell traffic = QuotaLimitCell((*quota)->bytes_per_second(), kPerSecond);
  return ShowDone(
      flags,
      absl::StrCat("limits of prefix `", prefix, "`: stored bytes ",
                   stored.text, ", rate ", traffic.text),
      {{"prefix", prefix}, {"stored_limit", stored}, {"rate_limit", traffic}});
}

int RunQuotaList(const Args& args) {
  ClusterFlags flags;
  Config config("paramo quota list", "shows each prefix's use and its limits");
  flags.AddTo(config);
  config.Example("paramo quota list --output json");
  if (auto status = config.ParseMain(args)) return *status;
  const auto list = ClusterControl(flags).ListQuotas(flags.timeout);
  if (!list.ok()) return Fail(list.status());
  if ((*list)->quotas().empty() && !flags.json()) {
    Print("no quotas\n");
    return kExitOk;
  }
  return ShowRecords(flags, QuotaRecords(**list));
}

int RunQuotaRemove(const Args& args) {
  ClusterFlags flags;
  std::string prefix;
  Config config("paramo quota remove", "removes both limits of a prefix");
  config.Positional("prefix", prefix, "as `paramo quota list` shows it");
  flags.AddTo(config);
  config.Example("paramo quota remove ads.");
  if (auto status = config.ParseMain(args)) return *status;
  ClusterControl control(flags);
  const auto before = control.ListQuotas(flags.timeout);
  if (!before.ok()) return Fail(before.status());
  if (std::ranges::none_of((*before)->quotas(), [&](const v1::QuotaUse& use) {
        return use.quota().prefix() == prefix;
      })) {
    return Fail(absl::NotFoundError(
        absl::StrCat("prefix `", Printable(prefix),
                     "` has no quota; see `paramo quota list`")));
  }
  v1::SetQuotaRequest request;
  request.set_prefix(prefix);
  request.set_stored_bytes(0);
  request.set_bytes_per_second(0);
  const auto removed = control.SetQuota(request, flags.timeout);
  if (!removed.ok()) return Fail(removed.status());
  return ShowDone(flags,
                  absl::StrCat("removed the quota of prefix `", prefix, "`"),
                  {{"prefix", prefix}, {"removed", true}});
}

}  // namespace paramo::cli
