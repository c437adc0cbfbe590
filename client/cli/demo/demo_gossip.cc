#include "client/cli/demo/demo_gossip.h"

#include <algorithm>
#include <csignal>
#include <filesystem>
#include <fstream>

#include "absl/strings/str_format.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/clock/clock.h"
#include "common/tls/authority.h"
#include "nlohmann/json.hpp"

namespace paramo::cli {
namespace {

constexpr absl::Duration kPeerPoll = absl::Milliseconds(50);
constexpr double kKillPeerAt = 0.2;  // as a share of the run

// A worker, and the last event in its --json file.
struct DemoPeer {
  std::unique_ptr<Process> process;
  std::string events_file;
  std::streamoff consumed = 0;
  nlohmann::json last = nlohmann::json::object();
  bool running = true;

  double Number(const char* key) const { return last.value(key, 0.0); }

  void ReadEvents() {
    std::ifstream events(events_file);
    events.seekg(consumed);
    for (std::string line; std::getline(events, line) && !events.eof();) {
      consumed = events.tellg();
      auto event =
          nlohmann::json::parse(line, nullptr, /*allow_exceptions=*/false);
      if (event.is_object()) last = std::move(event);
    }
  }
};

// Borrows everything. The destructor kills the peers that still run.
class GossipRun {
 public:
  GossipRun(const DemoJob& job, Workplace& workplace, Interrupt& interrupt,
            ProgressPrinter& printer)
      : job_(job),
        workplace_(workplace),
        interrupt_(interrupt),
        printer_(printer) {}

  // `args` are common to all peers.
  absl::Status Start(std::vector<std::string> args, const std::string& logs) {
    for (uint32_t i = 1; i <= job_.workers; ++i) {
      const std::string name = absl::StrCat("worker-", i);
      const std::string events =
          absl::StrCat(workplace_.directory(), "/", name);
      std::vector<std::string> own = args;
      own.insert(own.end(),
                 {"--json", events, "--slow-factor",
                  absl::StrCat(i == job_.workers ? job_.slow_factor : 1)});
      PARAMO_ASSIGN_OR_RETURN(
          auto process,
          workplace_.Start(name, "paramo-worker", own,
                           absl::StrCat(logs, "/", name, ".log")));
      printer_.Note(
          absl::StrFormat("started %s (pid %d)", name, process->pid()));
      peers_.push_back({std::move(process), events});
      if (i > 1) continue;
      while (peers_[0].last.empty()) PARAMO_RETURN_IF_ERROR(Poll());
      args.push_back("--seeds=" + peers_[0].last.value("address", ""));
    }
    return absl::OkStatus();
  }

  absl::Status Train(bool kill, JsonLines& json, DemoResult& result) {
    ProgressView view;
    for (double next_json = 0;
         std::ranges::any_of(peers_, &DemoPeer::running);) {
      PARAMO_RETURN_IF_ERROR(Poll());
      view = View();
      if (view.epoch == 0) continue;
      printer_.Show(view);
      if (kill && view.epoch >= kKillPeerAt * view.epochs) {
        kill = false;
        peers_[0].process->Signal(SIGKILL);
      }
      if (view.seconds < next_json) continue;
      next_json = view.seconds + 1;
      json.Write(ProgressJson(view));
    }
    view = View();
    if (view.deaths == peers_.size()) {
      return Annotate(EndedError(*peers_.back().process), "no worker finished");
    }
    printer_.Finish(view);
    result.seconds = view.seconds;
    result.examples_per_second = view.examples_per_second;
    result.metric_name = view.metric_name;
    result.metric = view.metric;
    result.deaths = view.deaths;
    result.push_bytes = static_cast<uint64_t>(Total("bytes_sent"));
    return absl::OkStatus();
  }

 private:
  absl::Status Poll() {
    if (interrupt_.Wait(kPeerPoll)) return absl::CancelledError("interrupted");
    for (DemoPeer& peer : peers_) {
      if (!peer.running) continue;
      Process& process = *peer.process;
      peer.running = process.Running();
      peer.ReadEvents();
      if (peer.running) continue;
      workplace_.Forget(process);
      if (process.succeeded()) continue;
      // The others would wait for it to form the group.
      if (Total("step") == 0) return EndedError(process);
      printer_.Note(
          absl::StrCat(process.name(), " ended: ", process.Outcome()));
    }
    return absl::OkStatus();
  }

  double Total(const char* key) const {
    double total = 0;
    for (const DemoPeer& peer : peers_) total += peer.Number(key);
    return total;
  }

  // Shows the first surviving peer, and the mean rates of all.
  ProgressView View() const {
    ProgressView view;
    view.job = job_.name;
    view.epochs = job_.epochs;
    view.seconds = absl::ToDoubleSeconds(clock_.Now() - start_);
    view.examples_per_second = Total("examples") / view.seconds;
    view.push_bytes_per_second = Total("bytes_sent") / view.seconds;
    for (const DemoPeer& peer : peers_) {
      if (!peer.running && !peer.process->succeeded()) {
        ++view.deaths;
      } else if (view.live_workers++ == 0) {
        view.epoch = peer.Number("epoch");
        view.loss = peer.Number("loss");
        view.step_ms_p50 = peer.Number("step_ms_p50");
        view.step_ms_p99 = peer.Number("step_ms_p99");
        view.metric = peer.Number("metric");
        view.metric_epoch = peer.Number("metric_epoch");
        if (view.metric_epoch > 0) {
          view.metric_name = peer.last.value("metric_name", "");
        }
      }
    }
    return view;
  }

  const DemoJob& job_;
  Workplace& workplace_;
  Interrupt& interrupt_;
  ProgressPrinter& printer_;
  const SteadyClock clock_{};
  const absl::Duration start_ = clock_.Now();
  std::vector<DemoPeer> peers_;
};

}  // namespace

absl::Status CompleteGossipOptions(DemoOptions& options) {
  LocalClusterOptions& cluster = options.cluster;
  if (options.kill_one || options.snapshot_and_restore || cluster.shards > 0 ||
      cluster.replicas > 0 ||
      cluster.servers != LocalClusterOptions().servers) {
    return absl::InvalidArgumentError(
        "--strategy gossip has no servers; omit --servers, --replicas, "
        "--shards, --kill-one and --snapshot-and-restore");
  }
  if (options.job.local_steps > 0) {
    return absl::InvalidArgumentError(
        "--strategy gossip already averages models; omit --local-steps");
  }
  cluster.servers = 0;
  options.job.tolerance = 0.015;  // each peer has its own optimizer state
  return absl::OkStatus();
}

absl::Status GossipDemo(const DemoOptions& options, ProgressPrinter& printer,
                        JsonLines& json, DemoResult& result) {
  const DemoJob& job = options.job;
  Interrupt interrupt;
  PARAMO_ASSIGN_OR_RETURN(const auto workplace, Workplace::Make());
  const std::string dir = options.cluster.dir.empty() ? workplace->directory()
                                                      : options.cluster.dir;
  std::error_code error;
  std::filesystem::create_directories(dir + "/log", error);
  if (error) return ErrnoStatus(error.value(), "--dir " + Printable(dir));
  PARAMO_ASSIGN_OR_RETURN(const std::string text, DemoJobFile(job));
  PARAMO_ASSIGN_OR_RETURN(const std::string path,
                          WriteJobFile(*workplace, text));
  std::vector<std::string> args = {"--job", path};
  if (options.cluster.tls) {
    PARAMO_RETURN_IF_ERROR(tls::IssueClusterCertificates(dir + "/certs"));
    args.push_back("--tls-dir=" + dir + "/certs/trainer");
  }

  GossipRun run(job, *workplace, interrupt, printer);
  PARAMO_RETURN_IF_ERROR(run.Start(args, dir + "/log"));
  const bool kill =
      options.kill_worker || (!options.no_kill && job.workers > 1);
  PARAMO_RETURN_IF_ERROR(run.Train(kill, json, result));
  PARAMO_ASSIGN_OR_RETURN(
      result.reference_metric,
      TrainReferenceJob(path, dir, *workplace, interrupt, printer));
  result.pass = Passes(job, result.metric, result.reference_metric);
  return absl::OkStatus();
}

}  // namespace paramo::cli
