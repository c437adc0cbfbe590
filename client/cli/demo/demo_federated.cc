// `paramo demo federated`: softmax regression on Fashion-MNIST, split over
// sites that drop out, on a cluster that loses a server.
#include <csignal>
#include <filesystem>
#include <fstream>

#include "absl/strings/numbers.h"
#include "client/cli/commands.h"
#include "client/cli/demo/demo_job.h"
#include "client/cli/demo/demo_options.h"
#include "client/cli/demo/demo_report.h"
#include "client/cli/demo/json_lines.h"
#include "client/cli/local/local_cluster.h"
#include "client/snapshot/results.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/federated/settings.h"
#include "common/tls/authority.h"
#include "paramo/federated.h"

namespace paramo::cli {
namespace {

struct FederatedDemoOptions {
  LocalClusterOptions cluster;
  bool secure = false;
  bool dp = false;
  bool no_kill = false;
  std::string reducer = "mean";
  std::string partition = "dirichlet";
  uint32_t attackers = 0;
  uint32_t sites = 0;
  uint32_t per_round = 0;
  uint32_t workers = 0;
  uint32_t rounds = 20;
  uint32_t local_epochs = 1;
  double lr = 0.03;
  double dropout = 0.1;
  std::string data;
  std::string json;

  double accuracy_min() const { return dp ? 0.65 : 0.7; }
  std::string Settings() const;
  absl::Status Complete();
  void Declare(Config& config);
};

std::string FederatedDemoOptions::Settings() const {
  return absl::StrCat(
      "{sites: ", sites, ", per_round: ", per_round, ", rounds: ", rounds,
      ", reducer: ", reducer,
      reducer == "mean" ? "" : absl::StrCat(", byzantine: ", attackers),
      reducer == "centred_clipping" ? ", radius: 0.1" : "",
      dp ? absl::StrCat(", quorum: ", sites - sites / 4) : "",
      secure ? ", secure: true" : "",
      dp ? ", privacy: {clip: 0.2, noise: 1.1, epsilon: 8}}"
         : ", evaluate_every: 5}");
}

absl::Status FederatedDemoOptions::Complete() {
  // The noise is divided by the size of the cohort, so privacy needs many
  // sites.
  if (sites == 0) sites = dp ? 200 : 23;
  if (per_round == 0) per_round = dp ? (sites + 4) / 5 : sites;
  if (workers == 0) workers = sites <= 32 ? sites : 8;
  if (std::max(workers, attackers) > sites) {
    return absl::InvalidArgumentError(
        "--workers and --attackers cannot exceed --sites");
  }
  return federated::ParseSettings(Settings()).status();
}

void FederatedDemoOptions::Declare(Config& config) {
  config.Switch("secure", secure, "use secure aggregation");
  config.Switch("dp", dp, "use differential privacy, with epsilon up to 8");
  config.Int("attackers", attackers, {0, 400},
             "sites that send -4 times their update");
  config.Text("reducer", reducer,
              "mean, median, trimmed_mean, multi_krum or centred_clipping");
  config.Int("sites", sites, {0, 400}, "sites").Default("23; 200 with --dp");
  config.Int("per-round", per_round, {0, 400}, "sites in a round")
      .Default("all; a fifth with --dp");
  config.Int("workers", workers, {0, 64}, "processes that run the sites")
      .Default("one per site; 8 for more than 32 sites");
  config.Int("rounds", rounds, {1, 10000}, "rounds");
  config.Int("local-epochs", local_epochs, {1, 100}, "epochs in a round");
  config.Number("lr", lr, {1e-6, 10}, "the sites' learning rate");
  config.Choice("partition", partition, {"iid", "dirichlet", "shards"},
                "how the data is split");
  config.Number("dropout", dropout, {0, 0.5}, "chance that a site drops out");
  config.Switch("no-kill", no_kill, "do not kill a server in mid-run");
  AddDemoClusterFlags(config, cluster);
  config.Text("data", data, "location of the data set").Unit("DIR").Rare();
  config.Text("json", json, "write the result here; - is stdout").Unit("FILE");
  config.Check([this] { return Complete(); });
  config.Example("paramo demo federated --attackers 5 --reducer median");
}

class FederatedDemo {
 public:
  explicit FederatedDemo(const FederatedDemoOptions& options)
      : options_(options) {}
  ~FederatedDemo() {
    for (const auto& process : processes_) process->Signal(SIGKILL);
    for (const auto& process : processes_) workplace_->Forget(*process);
  }

  absl::Status Run();
  bool passed() const { return accuracy_ >= options_.accuracy_min(); }
  std::string Json(const absl::Status& status) const;

 private:
  absl::Status WriteJobFile(const std::string& data);
  absl::Status StartProcesses();
  absl::Status StartProcess(const std::string& name, const std::string& tls_dir,
                            Args args);
  absl::Status Follow();
  absl::Status CheckProcesses();
  absl::Status ReadAccuracy();
  void Say(const std::string& text) const {
    std::FILE* out = options_.json == "-" ? stderr : stdout;
    std::fputs(text.c_str(), out);
    std::fflush(out);
  }

  const FederatedDemoOptions& options_;
  const SteadyClock clock_{};
  const absl::Duration start_ = clock_.Now();
  Interrupt interrupt_;
  std::unique_ptr<Workplace> workplace_;
  std::unique_ptr<LocalCluster> cluster_;
  std::vector<std::unique_ptr<Process>> processes_;  // the owner first
  std::string job_path_;
  FederationReport report_;
  bool killed_ = false;
  double accuracy_ = 0;
};

absl::Status FederatedDemo::Run() {
  PARAMO_ASSIGN_OR_RETURN(const auto data, FindFashionData(options_.data));
  const std::string& dir = options_.cluster.dir;
  std::error_code error;
  if (!dir.empty() && std::filesystem::exists(dir + "/coordinator", error)) {
    return absl::FailedPreconditionError(
        Printable(dir) +
        " holds a cluster already; give --dir an empty folder");
  }
  PARAMO_ASSIGN_OR_RETURN(workplace_,
                          Workplace::Make(options_.cluster.StopGrace()));
  PARAMO_ASSIGN_OR_RETURN(
      cluster_, LocalCluster::Start(options_.cluster, *workplace_, interrupt_));
  Say(cluster_->Processes().Table());
  PARAMO_RETURN_IF_ERROR(WriteJobFile(data));
  PARAMO_RETURN_IF_ERROR(StartProcesses());
  Say(absl::StrFormat("started %d sites in %d processes; the job file is %s\n",
                      options_.sites, options_.workers, job_path_));
  PARAMO_RETURN_IF_ERROR(Follow());
  PARAMO_RETURN_IF_ERROR(ReadAccuracy());
  Say(absl::StrFormat(
      "%s: test accuracy %.4f after %d rounds (expected at least %.2f)\n",
      passed() ? "PASS" : "FAIL", accuracy_, report_.rounds,
      options_.accuracy_min()));
  if (options_.attackers > 0 && options_.reducer == "mean") {
    Say("the mean does not resist attackers; try --reducer median\n");
  } else {
    Say(NextSteps(passed()));
  }
  return absl::OkStatus();
}

absl::Status FederatedDemo::WriteJobFile(const std::string& data) {
  job_path_ = cluster_->dir() + "/job.yaml";
  std::ofstream file(job_path_);
  file << absl::StrFormat(
      "job: fashion\n"
      "strategy: federated\n"
      "data: {format: idx, dir: %s}\n"
      "model: {kind: softmax, layers: [784, 10]}\n"
      "optimizer: {rule: sgd, lr: %g}\n"
      "local: {epochs: %d, batch: 10}\n"
      "federated: %s\n"
      "simulation: {partition: %s, dropout: %g, attackers: %d}\n",
      JsonString(data), options_.lr, options_.local_epochs, options_.Settings(),
      options_.partition, options_.dropout, options_.attackers);
  return file.flush() ? absl::OkStatus() : ErrnoStatus(errno, job_path_);
}

absl::Status FederatedDemo::StartProcesses() {
  PARAMO_RETURN_IF_ERROR(
      StartProcess("owner", cluster_->TlsDir("trainer"), {}));
  for (uint32_t i = 0; i < options_.workers; ++i) {
    const uint32_t first = i * options_.sites / options_.workers;
    const uint32_t last = (i + 1) * options_.sites / options_.workers - 1;
    const std::string name = absl::StrCat("site-", first);
    // A site certificate stands for exactly one site.
    const std::string tls_dir =
        cluster_->TlsDir(first == last ? name.c_str() : "trainer");
    if (options_.cluster.tls && first == last) {
      PARAMO_RETURN_IF_ERROR(tls::IssueCertificate(
          cluster_->TlsDir("ca"), {tls::kSite, name}, /*days=*/7, tls_dir));
    }
    PARAMO_RETURN_IF_ERROR(StartProcess(
        name, tls_dir, {"--site", absl::StrCat(first, "-", last)}));
  }
  return absl::OkStatus();
}

absl::Status FederatedDemo::StartProcess(const std::string& name,
                                         const std::string& tls_dir,
                                         Args args) {
  args.insert(args.end(),
              {"--job", job_path_, "--address", cluster_->address()});
  if (!tls_dir.empty()) args.insert(args.end(), {"--tls-dir", tls_dir});
  PARAMO_ASSIGN_OR_RETURN(
      auto process,
      workplace_->Start(name, "paramo-worker", args,
                        absl::StrCat(cluster_->dir(), "/log/", name, ".log")));
  processes_.push_back(std::move(process));
  return absl::OkStatus();
}

absl::Status FederatedDemo::Follow() {
  FederationOptions target;
  target.name = "fashion";
  target.addresses = cluster_->address();
  target.tls_dir = cluster_->TlsDir("admin");
  target.interrupted = [this] { return !CheckProcesses().ok(); };
  const Result<Federation> federation = Federation::Open(target);
  PARAMO_RETURN_IF_ERROR(client::ToAbsl(federation.status()));
  const bool kills = !options_.no_kill && options_.cluster.Replicas() > 1;
  while (!report_.finished()) {
    Result<FederationReport> report = federation->Describe(report_.version);
    PARAMO_RETURN_IF_ERROR(CheckProcesses());
    if (report.status().code() == Code::kNotFound) {
      interrupt_.Wait(absl::Milliseconds(50));
      continue;
    }
    PARAMO_RETURN_IF_ERROR(client::ToAbsl(report.status()));
    Say(report->ProgressSince(report_));
    report_ = *std::move(report);
    if (kills && !killed_ && !report_.finished() &&
        report_.rounds > std::min(options_.rounds / 3, 6U)) {
      Say("kill -9 " + cluster_->KillServer() + "\n");
      killed_ = true;
    }
  }
  return absl::OkStatus();
}

// Once the rounds have begun, the user may stop up to half of the sites.
absl::Status FederatedDemo::CheckProcesses() {
  if (interrupt_.Wait({})) return absl::CancelledError("interrupted");
  size_t spare = report_.rounds > 0 ? (options_.workers - 1) / 2 : 0;
  for (const auto& process : processes_) {
    if (process->Running() || process->succeeded()) continue;
    if (process == processes_.front() || spare-- == 0) {
      return EndedError(*process);
    }
  }
  return cluster_->CheckAlive();
}

absl::Status FederatedDemo::ReadAccuracy() {
  Process& owner = *processes_.front();
  while (!owner.WaitFor(absl::Milliseconds(50))) {
    PARAMO_RETURN_IF_ERROR(CheckProcesses());
  }
  std::ifstream log(owner.log_file());
  for (std::string line; std::getline(log, line);) {
    if (line.starts_with("global test_accuracy ") &&
        absl::SimpleAtod(line.substr(line.rfind(' ')), &accuracy_)) {
      return absl::OkStatus();
    }
  }
  return EndedError(owner);
}

std::string FederatedDemo::Json(const absl::Status& status) const {
  std::vector<std::pair<std::string, Cell>> fields = {
      {"job", "federated"},
      {"sites", options_.sites},
      {"workers", options_.workers},
      {"secure", options_.secure},
      {"reducer", options_.reducer},
      {"attackers", options_.attackers},
      {"rounds", report_.rounds},
      {"aborted", report_.aborted},
      {"dropouts", std::map(report_.rejected)["withdrawn"]},
      {"server_killed", killed_},
      {"seconds", absl::ToDoubleSeconds(clock_.Now() - start_)},
      {"metric_name", "test_accuracy"},
      {"metric", accuracy_},
      {"pass", passed()}};
  if (report_.epsilon) {
    fields.emplace_back("epsilon", *report_.epsilon);
    fields.emplace_back("delta", federated::PrivacySettings().delta);
  }
  if (!status.ok()) fields.emplace_back("error", std::string(status.message()));
  return JsonObject(fields).Dump();
}

}  // namespace

int RunFederatedDemo(const Args& args) {
  FederatedDemoOptions options;
  Config config(
      "paramo demo federated",
      "trains on sites that keep their data (docs/strategies/federated.md)");
  options.Declare(config);
  JsonLines json;
  const std::optional<int> exit_status = config.ParseMain(args);
  FederatedDemo demo(options);
  if (exit_status) {
    if (!config.mistake().ok() && json.Open(JsonFileOf(args)).ok()) {
      json.Write(demo.Json(config.mistake()));
    }
    return *exit_status;
  }
  absl::Status status = json.Open(options.json);
  if (status.ok()) status = demo.Run();
  json.Write(demo.Json(status));
  if (!status.ok()) return Fail(status);
  return demo.passed() ? kExitOk : kExitFailure;
}

}  // namespace paramo::cli
