// Derives a log of failures from the published cluster states and from the
// reports of jobs.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <optional>
#include <string>

namespace paramo {
namespace v1 {
class ClusterEvent;
class ClusterState;
class JobReport;
class ListEventsReply;
class Run;
class Server;
class Shard;
}  // namespace v1

// Keeps kClusterEventsMax events. Among the older half, failures outlast other
// events. Times are Unix seconds. Threads: one.
class ClusterEvents {
 public:
  ClusterEvents();
  ~ClusterEvents();

  // Takes the events of earlier coordinators. Servers that are well in the
  // first state are then no news.
  void Load(v1::ListEventsReply stored);

  // Log the differences from the previous state, or the job's previous report.
  void Observe(const v1::ClusterState& state, double now);
  void Observe(const v1::JobReport& job, double now);
  void AddFailure(const v1::Run& run, double now);
  void ForgetJob(const std::string& job);

  // The result never changes, so other threads may read it. Each change of the
  // events gives another pointer.
  std::shared_ptr<const v1::ListEventsReply> Share() {
    is_shared_ = true;
    return list_;
  }

 private:
  enum class Kind { kNormal, kFailure };
  // A shard when it last had a primary or was offline.
  struct Settled {
    std::optional<int> health;  // a v1::ShardHealth
    uint32_t primary = 0;
    uint64_t incarnation = 0;
  };
  struct SeenJob {
    uint32_t id = 0;
    uint32_t deaths = 0;
    double held_up_at = 0;  // of the last event of that kind
    bool has_error = false;
  };

  void ObserveServer(const v1::Server& server, double now);
  void ObserveShard(const v1::Shard& shard, int health, double now);
  const v1::Server& FindServer(uint32_t id) const;
  v1::ClusterEvent& Add(Kind kind, const std::string& text, double now);
  void AddForShard(Kind kind, const std::string& text, double now);
  v1::ListEventsReply& Edit();

  std::shared_ptr<v1::ListEventsReply> list_;
  bool is_shared_ = false;    // with a caller of Share
  bool is_resuming_ = false;  // between Load and the first state
  uint64_t run_ = 0;
  std::map<uint32_t, std::unique_ptr<v1::Server>> servers_;
  std::map<uint32_t, Settled> shards_;
  std::map<std::string, SeenJob> jobs_;
};

}  // namespace paramo
