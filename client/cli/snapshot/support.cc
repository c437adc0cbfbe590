#include "client/cli/snapshot/support.h"

#include <atomic>
#include <cstdio>
#include <cstdlib>
#include <future>
#include <memory>
#include <utility>

#include "absl/strings/numbers.h"
#include "absl/strings/str_format.h"
#include "absl/strings/str_join.h"
#include "absl/strings/str_split.h"
#include "client/cli/commands/table_rows.h"
#include "client/cli/interrupt.h"
#include "client/cli/snapshot/progress.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/clock/clock.h"
#include "paramo/model.h"

namespace paramo::cli {
namespace {

constexpr std::chrono::milliseconds kSignalPollInterval{30};

}  // namespace

void AddStoreFlag(Config& config, const char* name, std::string& url) {
  config.Text(name, url, "a directory or s3://BUCKET/PREFIX")
      .Unit("URL")
      .FlagOnly();
  config.Check([name, &url] {
    if (!url.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError(absl::StrCat(
        "--", name, " is required; give a directory or s3://BUCKET/PREFIX"));
  });
}

void AddLoadFlags(Config& config, LoadOptions& load) {
  config
      .Int("threads", load.threads, {1, 256},
           "the number of files to read at once")
      .FlagOnly();
  config
      .Text("stage", load.stage,
            "keep the loaded rows under this name until they are published, "
            "and load only what it lacks")
      .Unit("NAME")
      .FlagOnly();
  config
      .Switch("allow-erased-keys", load.allow_erased_keys,
              "load the rows even if the record of erased keys may be "
              "incomplete")
      .FlagOnly();
  // Shared by the setting and the check, which keeps it alive.
  const auto text = std::make_shared<std::string>("0/1");
  config
      .Text("part", *text,
            "load part I, from 0, of N processes that use the same --stage")
      .Unit("I/N")
      .FlagOnly();
  config.Check([text, &load] {
    const std::vector<std::string> numbers = absl::StrSplit(*text, '/');
    if (numbers.size() == 2 && absl::SimpleAtoi(numbers[0], &load.part) &&
        absl::SimpleAtoi(numbers[1], &load.parts)) {
      return absl::OkStatus();
    }
    return absl::InvalidArgumentError("--part expects I/N, such as 0/4");
  });
}

int Fail(const Status& status) {
  // The other messages include their next step.
  if (status.code() != Code::kDataLoss || status.hint().empty()) {
    return Fail(client::ToAbsl(status));
  }
  return Fail(absl::DataLossError(status.message() + "; " + status.hint()));
}

void PrintWarnings(const std::vector<std::string>& warnings) {
  SetStatusLine("");
  for (const std::string& warning : warnings) {
    std::fprintf(stderr, "warning: %s\n", Printable(warning, 1000).c_str());
  }
}

int WithCluster(const ClusterFlags& flags,
                const std::function<int(Cluster&)>& command) {
  const auto cluster = ConnectTo(flags);
  return cluster.ok() ? command(**cluster) : Fail(cluster.status());
}

int WithProgress(const std::function<int(const ProgressCallback&)>& command) {
  Interrupt interrupt;
  std::atomic<bool> cancelled = false;  // a flag; it orders no other data
  const SteadyClock clock;
  SnapshotProgressLine line(clock.Now());
  const ProgressCallback callback = [&](const SnapshotProgress& progress) {
    line.Observe(progress, clock.Now());
    return !cancelled;
  };
  std::future<int> status = std::async(std::launch::async, command, callback);
  while (status.wait_for(kSignalPollInterval) != std::future_status::ready) {
    if (!interrupt.Wait(absl::ZeroDuration())) continue;
    if (cancelled.exchange(true)) std::_Exit(kExitFailure);
    interrupt.Forget();
    SetStatusLine("");
    std::fputs("cancelling; press Ctrl-C again to skip the cleanup\n", stderr);
  }
  return status.get();
}

Cell BytesCell(uint64_t bytes) {
  Cell cell(bytes);
  cell.text = HumanBytes(static_cast<double>(bytes));
  return cell;
}

Cell TimeCell(int64_t unix_ms) {
  if (unix_ms == 0) return "";
  return absl::FormatTime("%Y-%m-%dT%H:%M:%SZ", absl::FromUnixMillis(unix_ms),
                          absl::UTCTimeZone());
}

Cell RecordsCell(const Records& records) {
  Cell cell(records.empty() ? "" : "\n" + records.Table());
  cell.json = records.Json();
  return cell;
}

Cell ListCell(const std::vector<std::string>& items) {
  Cell cell(absl::StrJoin(items, ","));
  cell.json = JsonValue::Array(items);
  return cell;
}

int ShowSnapshot(const ClusterFlags& flags, const char* verb,
                 const Result<SnapshotInfo>& info) {
  if (!info.ok()) return Fail(info.status());
  Records tables({"table", "dim", "shape", "rule", "rows", "bytes", "storage"});
  for (const auto& [spec, rows, bytes] : info->tables) {
    tables.Add({spec.name, spec.dim, absl::StrJoin(spec.shape, ","),
                spec.rule.name, rows, BytesCell(bytes), spec.storage});
  }
  Records jobs({"job", "clock"});
  for (const auto& [name, clock] : info->jobs) jobs.Add({name, clock});
  PrintWarnings(info->warnings);
  std::string text = absl::StrFormat(
      "%s %s, taken %s: %s rows, %s\ncluster %s%s%s\n%s%s", verb, info->name,
      TimeCell(info->created_unix_ms).text, Thousands(info->rows),
      HumanBytes(info->bytes), info->cluster,
      info->coordinator.empty()
          ? ""
          : ", coordinator " + Printable(info->coordinator),
      info->pinned ? ", pinned" : "", RecordsCell(tables).text,
      RecordsCell(jobs).text);
  const std::vector<std::string> models = ModelsOf(*info);
  if (!models.empty()) {
    absl::StrAppend(&text,
                    "\nmodels: ", Printable(absl::StrJoin(models, ", "), 4096),
                    "\n");
  }
  text.pop_back();  // ShowDone ends the line
  return ShowDone(flags, text,
                  {{"name", info->name},
                   {"created", TimeCell(info->created_unix_ms)},
                   {"parent", info->parent},
                   {"schedule", info->schedule},
                   {"cluster", info->cluster},
                   {"coordinator", info->coordinator},
                   {"pinned", info->pinned},
                   {"rows", info->rows},
                   {"bytes", info->bytes},
                   {"new_bytes", info->new_bytes},
                   {"tables", RecordsCell(tables)},
                   {"jobs", RecordsCell(jobs)},
                   {"models", ListCell(models)},
                   {"warnings", ListCell(info->warnings)}});
}

}  // namespace paramo::cli
