// The subcommands of `paramo`, one file each. Every function is a main: it
// takes the arguments after its name and returns an exit status.
#pragma once

#include <string>
#include <utility>
#include <vector>

#include "absl/status/status.h"
#include "client/cli/output.h"
#include "common/config/config.h"
#include "common/tls/credentials_ptr.h"

namespace paramo::cli {

using Args = std::vector<std::string>;

int RunDev(const Args& args);
int RunDemo(const Args& args);
int RunFederatedDemo(const Args& args);
int RunBench(const Args& args);
int RunStatus(const Args& args);
int RunDoctor(const Args& args);
int RunCertsInit(const Args& args);
int RunCertsIssue(const Args& args);
int RunCertsTrust(const Args& args);
int RunCertsRevoke(const Args& args);
int RunCertsDescribe(const Args& args);
int RunConfigShow(const Args& args);
int RunTableCreate(const Args& args);
int RunTableList(const Args& args);
int RunTableDescribe(const Args& args);
int RunTableAlter(const Args& args);
int RunTableDrop(const Args& args);
int RunTableErase(const Args& args);
int RunTableExport(const Args& args);
int RunTableImport(const Args& args);
int RunTableNeighbours(const Args& args);
int RunModelList(const Args& args);
int RunModelShow(const Args& args);
int RunModelCopy(const Args& args);
int RunModelRename(const Args& args);
int RunModelDelete(const Args& args);
int RunSnapshotCreate(const Args& args);
int RunSnapshotRestore(const Args& args);
int RunSnapshotList(const Args& args);
int RunSnapshotDescribe(const Args& args);
int RunSnapshotVerify(const Args& args);
int RunSnapshotDelete(const Args& args);
int RunSnapshotCopy(const Args& args);
int RunSnapshotPin(const Args& args);
int RunSnapshotUnpin(const Args& args);
int RunSnapshotExport(const Args& args);
int RunSnapshotSchedule(const Args& args);
int RunSnapshotSchedules(const Args& args);
int RunSnapshotUnschedule(const Args& args);
int RunShardList(const Args& args);
int RunShardDescribe(const Args& args);
int RunShardTransfer(const Args& args);
int RunShardUnsafePromote(const Args& args);
int RunClusterRecover(const Args& args);
int RunClusterResolve(const Args& args);
int RunClusterLosses(const Args& args);
int RunServerList(const Args& args);
int RunServerDrain(const Args& args);
int RunServerUndrain(const Args& args);
int RunFederationDescribe(const Args& args);
int RunFederationDelete(const Args& args);
int RunJobList(const Args& args);
int RunJobDescribe(const Args& args);
int RunJobStop(const Args& args);
int RunJobDelete(const Args& args);

// Settings that several commands share.
struct ClusterFlags {
  std::vector<std::string> address;  // --address, PARAMO_ADDRESS
  std::string output = "table";      // table or json
  absl::Duration timeout = absl::Seconds(10);
  tls::CredentialsPtr tls;  // --tls-dir

  void AddTo(Config& config,
             const std::vector<std::string>& outputs = {"table", "json"});
  bool json() const { return output == "json"; }
  // The addresses, comma separated.
  std::string Addresses() const;
};
void AddOutput(Config& config, std::string& output,
               const std::vector<std::string>& choices = {"table", "json"});
// Prints them in the form that --output asks for; returns kExitOk.
int ShowRecords(const ClusterFlags& flags, const Records& records);

// Says what was done: `text`, or with --output json the fields as one object;
// returns kExitOk.
int ShowDone(const ClusterFlags& flags, const std::string& text,
             const std::vector<std::pair<std::string, Cell>>& fields);

// Prints "paramo: what is wrong" to stderr; returns kExitFailure.
int Fail(const absl::Status& status);

// The status's message, with advice if the cluster has not answered.
std::string ExplainFailure(const absl::Status& status);
// Prints to stdout; a reader that went away is no error.
void Print(const std::string& text);

}  // namespace paramo::cli
