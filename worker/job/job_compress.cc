#include "worker/job/job_compress.h"

#include "common/config/yaml.h"
#include "paramo/compression.h"
#include "worker/job/job_file.h"

namespace paramo {
namespace {

// Each worker takes one of a cluster's 1,024 groups.
constexpr size_t kCompressingWorkersMax = 256;

// Returns null if the method suits the job.
const char* FindCompressConflict(const Compression& method,
                                 const JobFile& job) {
  if (job.compress.has_residuals &&
      (job.clipping.value > 0 || job.clipping.norm > 0)) {
    return "optimizer.clipping would cut values that compression has summed "
           "over many steps; remove it, or use f16 or bf16";
  }
  if (job.strategy == Strategy::kAllReduce ||
      job.strategy == Strategy::kHybrid) {
    return method.needs_servers()
               ? "an all-reduce cannot sum top-k or sign gradients; use "
                 "powersgd:RANK, f16 or bf16, or strategy ps"
               : nullptr;
  }
  if (job.strategy != Strategy::kPs) {
    return "only the strategies ps, allreduce and hybrid compress gradients";
  }
  if (method.kind == Compression::Kind::kPowerSgd) {
    return "PowerSGD needs two all-reduces per step; use strategy allreduce or "
           "hybrid, or topk:RATIO or sign";
  }
  if (!method.needs_servers()) {
    return job.push_codec == job.compress.method
               ? nullptr
               : "differs from tables.push_codec; set only one of them";
  }
  if (!job.dense() && !job.kind().has_layers) {
    return "top-k and sign compress dense layers, and this model has none; use "
           "f16 or bf16";
  }
  return job.workers > kCompressingWorkersMax
             ? "top-k and sign support at most 256 workers"
             : nullptr;
}

}  // namespace

void ReadCompress(YamlMap& map, JobFile& job) {
  CompressSettings& settings = job.compress;
  map.Text("compress", settings.method);
  const bool halves = settings.method == "f16" || settings.method == "bf16";
  settings.has_residuals = !halves && settings.method != "none";
  if (halves && job.strategy == Strategy::kPs && job.push_codec == "f32") {
    job.push_codec = settings.method;
  }
}

absl::Status CheckCompress(const YamlNode& root, const JobFile& job) {
  if (job.compress.method == "none") return absl::OkStatus();
  const YamlNode& node = *root.Find("compress");
  const Result<Compression> method = Compression::Parse(job.compress.method);
  if (!method.ok()) return node.Error(method.status().message());
  const char* conflict = FindCompressConflict(*method, job);
  return conflict == nullptr ? absl::OkStatus() : node.Error(conflict);
}

}  // namespace paramo
