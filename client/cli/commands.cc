#include "client/cli/commands.h"

#include <cstdio>

#include "absl/strings/match.h"
#include "absl/strings/str_join.h"
#include "client/core/control/tried.h"
#include "common/base/log.h"
#include "common/tls/flags.h"

namespace paramo::cli {

void ClusterFlags::AddTo(Config& config,
                         const std::vector<std::string>& outputs) {
  config.Addresses("address", address,
                   "the address of the cluster's coordinator");
  tls::DeclareDirectory(config, tls);
  config.Duration("timeout", timeout,
                  {absl::Milliseconds(1), absl::Minutes(10)},
                  "how long to wait for a response");
  AddOutput(config, output, outputs);
  config.Check([this]() -> absl::Status {
    if (!address.empty()) return absl::OkStatus();
    return absl::InvalidArgumentError(
        "no cluster is named; give --address HOST:PORT or set PARAMO_ADDRESS "
        "(`paramo dev` starts a cluster and prints its address)");
  });
}

std::string ClusterFlags::Addresses() const {
  return absl::StrJoin(address, ",");
}

void AddOutput(Config& config, std::string& output,
               const std::vector<std::string>& choices) {
  config.Choice("output", output, choices, "the output format; also -o");
}

int Fail(const absl::Status& status) {
  std::fflush(stdout);
  SetStatusLine("");
  std::fprintf(stderr, "paramo: %s\n", ExplainFailure(status).c_str());
  return kExitFailure;
}

std::string ExplainFailure(const absl::Status& status) {
  std::string text(status.message());
  if (absl::StartsWith(text, client::kNoLeaderAnswered) ||
      absl::StartsWith(text, client::kNobodyAnswered)) {
    text +=
        "; check --address, and start the coordinator if it is down. Training "
        "continues without it, and `paramo status` also works with a server's "
        "address";
  }
  return text;
}

int ShowRecords(const ClusterFlags& flags, const Records& records) {
  if (flags.output == "csv") {
    Print(records.Csv());
  } else {
    Print(flags.json() ? records.Json().Dump() + "\n" : records.Table());
  }
  return kExitOk;
}

int ShowDone(const ClusterFlags& flags, const std::string& text,
             const std::vector<std::pair<std::string, Cell>>& fields) {
  Print((flags.json() ? JsonObject(fields).Dump() : text) + "\n");
  return kExitOk;
}

void Print(const std::string& text) {
  SetStatusLine("");
  std::fputs(text.c_str(), stdout);
  std::fflush(stdout);
}

}  // namespace paramo::cli
