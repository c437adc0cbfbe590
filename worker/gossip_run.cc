// Assembles a worker of strategy gossip, which has no cluster.
#include <cerrno>
#include <cstdio>

#include "absl/cleanup/cleanup.h"
#include "common/base/log.h"
#include "common/base/status.h"
#include "common/tls/credentials.h"
#include "worker/data/stop_request.h"
#include "worker/gossip/gossip_trainer.h"
#include "worker/step/client_status.h"
#include "worker/step/job_identity.h"
#include "worker/worker.h"

namespace paramo {
namespace {

GossipOptions GossipOptionsOf(const WorkerOptions& options,
                              const std::atomic<bool>& stop) {
  const JobFile& job = options.job;
  return {
      .name = job.job,
      .topology = job.gossip.topology == "ring" ? GossipTopology::kRing
                                                : GossipTopology::kExponential,
      .asynchronous = job.sync.kind == Sync::kAsync,
      .check_start = true,
      .failure_timeout = absl::ToChronoMilliseconds(job.gossip.failure_timeout),
      .size = static_cast<uint32_t>(job.workers),
      .seeds = options.seeds,
      .clip = job.gossip.clip,
      .listen = options.network.listen,
      .advertise = options.network.advertise,
      .tls_dir = tls::DirectoryOf(options.tls),
      .insecure_listen = options.network.insecure_listen,
      .interrupted = [&stop] { return stop.load(); },
      .log = [](const std::string& line) { LogWarning("%s", line); },
  };
}

}  // namespace

absl::Status RunGossip(const WorkerOptions& options,
                       const std::atomic<bool>& stop) {
  std::FILE* json = nullptr;
  if (const std::string& file = options.json_file; !file.empty()) {
    json = file == "-" ? stdout : std::fopen(file.c_str(), "w");
    if (json == nullptr) return ErrnoStatus(errno, file);
  }
  const absl::Cleanup close = [json] {
    if (json != nullptr && json != stdout) std::fclose(json);
  };
  PARAMO_ASSIGN_OR_RETURN(const Workload work,
                          OpenWorkload(options.job, options.device));
  PeerModel model(work);
  if (!options.load_file.empty()) {
    PARAMO_RETURN_IF_ERROR(
        Annotate(model.Load(options.load_file), options.load_file));
  }
  GossipOptions settings = GossipOptionsOf(options, stop);
  PARAMO_ASSIGN_OR_RETURN(settings.definition, DefinitionWithFingerprint(work));
  DeferStops();
  const auto gossip = Gossip::Listen(settings, model.values().size());
  if (!gossip.ok()) return FromClient(gossip.status());
  GossipTrainer trainer({work, model, **gossip, stop, json,
                         options.weights_file, options.trace_dir,
                         options.slow_factor});
  PARAMO_RETURN_IF_ERROR(trainer.Run());
  if (json == nullptr || std::ferror(json) == 0) return absl::OkStatus();
  return absl::UnavailableError("cannot write " + options.json_file);
}

}  // namespace paramo
