// `paramo federation describe` and `delete`, and `job stop` of a federation.
#include "client/cli/commands/federation.h"

#include "absl/strings/str_join.h"
#include "client/cli/commands.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "paramo/federated.h"

namespace paramo::cli {
namespace {

Result<Federation> OpenFederation(const ClusterFlags& flags,
                                  const std::string& name) {
  FederationOptions options;
  options.name = name;
  options.addresses = flags.Addresses();
  options.tls_dir = tls::DirectoryOf(flags.tls);
  options.timeout = absl::ToChronoMilliseconds(flags.timeout);
  return Federation::Open(options);
}

}  // namespace

absl::Status StopFederation(const ClusterFlags& flags,
                            const std::string& name) {
  const auto federation = OpenFederation(flags, name);
  if (!federation.ok()) return client::ToAbsl(federation.status());
  // A name that no federation can have is also reported as not found.
  if (!federation->Describe().ok()) return absl::NotFoundError(name);
  return client::ToAbsl(federation->Stop());
}

int RunFederationDescribe(const Args& args) {
  ClusterFlags flags;
  std::string name;
  Config config("paramo federation describe",
                "shows a federation's rounds and privacy budget");
  config.Positional("federation", name, "the federation's name");
  flags.AddTo(config);
  config.Example("paramo federation describe clinics");
  if (auto status = config.ParseMain(args)) return *status;
  const auto federation = OpenFederation(flags, name);
  if (!federation.ok()) return Fail(client::ToAbsl(federation.status()));
  const auto report = federation->Describe();
  if (!report.ok()) return Fail(client::ToAbsl(report.status()));
  std::vector<std::pair<std::string, Cell>> fields = {
      {"federation", name},       {"settings", report->settings},
      {"state", report->state},   {"sites", report->sites},
      {"rounds", report->rounds}, {"aborted", report->aborted}};
  if (report->epsilon) fields.emplace_back("epsilon", *report->epsilon);
  for (const auto& [cause, count] : report->rejected) {
    fields.emplace_back("rejected_" + cause, count);
  }
  fields.emplace_back("kept_rounds", absl::StrJoin(report->kept_rounds, ","));
  fields.back().second.json = JsonValue::Array(report->kept_rounds);
  std::string text = report->ProgressSince({});
  for (const auto& [key, cell] : fields) {
    absl::StrAppend(&text, "\n", key, ": ", Printable(cell.text, 1024));
  }
  // The text has them already.
  for (const auto& [cause, warning] : report->warnings) {
    fields.emplace_back("warning_" + cause, warning);
  }
  return ShowDone(flags, text, fields);
}

int RunFederationDelete(const Args& args) {
  ClusterFlags flags;
  std::string name;
  bool yes = false;
  Config config("paramo federation delete",
                "stops and deletes a federation and its model");
  config.Positional("federation", name, "the federation's name");
  config.Switch("yes", yes, "confirm the deletion").FlagOnly();
  flags.AddTo(config);
  config.Check([&] {
    return yes ? absl::OkStatus()
               : absl::InvalidArgumentError(
                     "this deletes the model; repeat it with --yes");
  });
  config.Example("paramo federation delete clinics --yes");
  if (auto status = config.ParseMain(args)) return *status;
  const auto federation = OpenFederation(flags, name);
  const Status deleted =
      federation.ok() ? federation->Delete() : federation.status();
  if (!deleted.ok()) return Fail(client::ToAbsl(deleted));
  return ShowDone(flags, "deleted " + name,
                  {{"federation", name}, {"deleted", true}});
}

}  // namespace paramo::cli
