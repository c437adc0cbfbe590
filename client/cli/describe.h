// Words for what the control plane answers.
#pragma once

#include <string>
#include <vector>

#include "client/cli/output.h"
#include "common/health/observation.h"
#include "common/tls/credentials.h"

namespace paramo::v1 {
class ClusterState;
class Initializer;
class JobReport;
class ListJobsReply;
class Sync;
class Shard;
class Table;
class TableSpec;
class UpdateRule;
}  // namespace paramo::v1

namespace paramo::cli {

std::string ShapeText(const v1::TableSpec& spec);
std::string RuleText(const v1::UpdateRule& rule);  // "adagrad lr=0.05"
std::string InitializerText(
    const v1::Initializer& initializer);     // "uniform:0.01"
std::string SyncText(const v1::Sync& sync);  // "bsp"
std::string PhaseText(int phase);            // "running"

// No replica that has all of the shard is up.
bool IsOffline(const v1::ClusterState& state, const v1::Shard& shard);
// What an offline shard waits for, and the way out; empty for others.
std::string OfflineText(const v1::ClusterState& state, const v1::Shard& shard);
// Which shards wait for nobody who could come back; empty when none does.
std::string LostShardsText(const v1::ClusterState& state);

// Leaves the tables that `paramo table list` shows to this certificate.
void KeepOwnTables(const tls::CredentialsPtr& tls, v1::ClusterState& state);

// A server that is up has the status "no answer" if `processes` shows that.
// The traffic is known only for the servers among `processes`.
Records ServerRecords(const v1::ClusterState& state,
                      const std::vector<health::Process>& processes,
                      bool with_traffic = false);
Records TableRecords(const v1::ClusterState& state);
void AddTable(const v1::Table& table, Records& records);
Records EmptyTableRecords();
Records JobRecords(const v1::ListJobsReply& jobs);
Records WorkerRecords(const v1::JobReport& job);
// Who is slow and what bounds the step, in words; empty while nobody steps.
std::string StepVerdict(const v1::JobReport& job);

// A step's mean division over the live workers; all 0 before the first step.
struct StepParts {
  double compute_ms = 0;  // with the input
  double servers_ms = 0;
  double workers_ms = 0;
  std::string note;  // what could not be measured
};
StepParts MeanStepParts(const v1::JobReport& job);

}  // namespace paramo::cli
