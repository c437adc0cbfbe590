// Federated learning: sites train on their own data, and the cluster aggregates
// their updates (docs/strategies/federated.md). A model is one flat array of
// floats.
#pragma once

#include <chrono>
#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "paramo/status.h"

namespace paramo {

namespace federated {
class Connection;
}

inline namespace sdk {

// Any call can fail with UNAVAILABLE after `timeout`, with CANCELLED, with
// PERMISSION_DENIED, or with NOT_FOUND if there is no such federation.
struct FederationOptions {
  std::string name = {};  // [a-z0-9._-]{1,100}
  // host:port of each coordinator, separated by commas. Empty: $PARAMO_ADDRESS.
  std::string addresses = {};
  std::optional<std::string> tls_dir = {};  // absent: $PARAMO_TLS_DIR
  // How long a request is retried while the cluster is unavailable.
  std::chrono::milliseconds timeout{300'000};
  // Polled on the calling thread while it waits; true cancels the call.
  std::function<bool()> interrupted = {};
  // Receives warnings on the calling thread. Empty: stderr.
  std::function<void(const std::string& line)> log = {};
};

// The mean is weighted. The percentiles count each site once.
struct FederatedMetric {
  uint32_t sites = 0;
  double mean = 0, min = 0, p10 = 0, p50 = 0, p90 = 0, max = 0;
};

struct FederatedRound {
  uint64_t round = 0;  // from 1; an aborted round's number is used again
  uint32_t sampled = 0;
  uint32_t accepted = 0;
  std::string error;  // why it was aborted; empty if it was applied
  std::map<std::string, FederatedMetric> metrics;  // of the resulting model
};

struct FederationReport {
  uint64_t version = 0;  // changes when a round or an evaluation ends
  std::string state;     // "waiting", "running", or one that is finished()
  std::string settings;
  uint64_t rounds = 0;  // applied
  uint64_t aborted = 0;
  uint32_t sites = 0;                        // connected
  std::optional<double> epsilon;             // spent, with `privacy`
  std::map<std::string, uint64_t> rejected;  // contributions, by cause
  std::vector<FederatedRound> history;       // the last 256
  // What the owner should know, by the causes listed in
  // docs/strategies/federated.md.
  std::map<std::string, std::string> warnings = {};
  std::vector<uint64_t> kept_rounds = {};  // evaluated; Fetch has their models

  bool finished() const {
    return state == "done" || state == "budget_spent" || state == "stopped";
  }
  // Lines of text about what has happened since `earlier`.
  std::string ProgressSince(const FederationReport& earlier) const;
};

// Consecutive values of a model that the cluster treats alike.
struct FederatedPart {
  enum class Kind {
    kParameter,
    kStatistic,  // averaged without the server's rule
    kVariance,   // a statistic that is never negative
    kConstant,   // updates are ignored
  };
  Kind kind = Kind::kParameter;
  uint64_t size = 0;
};

// Texts for SiteTask::settings. Each applies from the round that is its key
// until the next key. At most 4 KiB each, and 512 KiB in all.
using SiteSchedule = std::map<uint64_t, std::string>;

struct FederationDetails {
  std::vector<FederatedPart> parts = {};  // in order; none: all parameters
  SiteSchedule schedule = {};             // applied if new; see Configure
  // The model's last `extension` values, which are not parameters, and this
  // text reach only Fetch and the sites that have SiteOptions::accept.
  uint64_t extension = 0;
  std::string description = {};
};

struct FederatedModel {
  uint64_t round = 0;  // that produced it; 0 for the initial model
  std::string layout = {};
  std::string description = {};
  std::vector<float> values = {};
};

// The owner's handle. Rounds run without it. Threads: any.
class Federation {
 public:
  // Sends no request. Errors: INVALID_ARGUMENT  the address or TLS directory
  static Result<Federation> Open(FederationOptions options);

  // Creates the federation. If it exists, its model stays, and only `rounds`,
  // `deadline` and `min_sites` may change. `settings` is YAML or JSON, such as
  // "{sites: 10, rounds: 50, secure: true}". `layout` is any text that
  // describes the model; every site must give the same. Logs a warning if the
  // federation has already finished.
  // Errors: INVALID_ARGUMENT  the settings, or an empty or non-finite model
  //         ALREADY_EXISTS    with other settings or another layout
  Status Create(const std::string& settings, const std::string& layout,
                std::span<const float> model,
                const FederationDetails& details = {}) const;
  // Replaces the schedule. A round that has started keeps its text.
  // Errors: INVALID_ARGUMENT  it is too large
  Status Configure(const SiteSchedule& schedule) const;

  // If `known_version` is current, waits up to 5 s for a change.
  Result<FederationReport> Describe(uint64_t known_version = 0) const;
  Result<std::vector<float>> FetchModel(std::string* layout = nullptr) const;
  // The model after `round`, or the current one.
  // Errors: OUT_OF_RANGE  that round is neither the last nor in `kept_rounds`
  Result<FederatedModel> Fetch(std::optional<uint64_t> round = {}) const;
  // Ends the federation after its current round. Create resumes it.
  Status Stop() const;
  // Deletes the model and stops the sites. The spent privacy budget stays.
  Status Delete() const;

 private:
  Federation() = default;

  std::shared_ptr<federated::Connection> connection_;  // shared by copies
};

struct SiteOptions {
  std::string name = {};  // unique; the name in a site certificate overrides it
  std::string layout = {};
  // Usually the number of training examples. With 0, the only task is
  // kFinished.
  double weight = 1;
  // The site refuses a federation that protects it less than this.
  bool require_secure = false;
  std::optional<double> max_epsilon = {};
  double max_delta = 1e-5;  // with max_epsilon
  // Replaces the comparison with `layout`, in Join and Poll. Returns why the
  // site refuses the federation's model, or an empty string.
  std::function<std::string(const std::string& layout,
                            const std::string& description)>
      accept = {};
};

struct SiteTask {
  enum class Kind { kNone, kTrain, kEvaluate, kFinished };
  Kind kind = Kind::kNone;
  uint64_t round = 0;
  std::span<const float> model;  // unless kNone; valid until the next Poll
  std::string settings = {};     // from the owner's SiteSchedule
};

// One participant. It sends heartbeats from its own thread, and leaves the
// federation when it is destroyed. Threads: one at a time.
class Site {
 public:
  // Waits up to the timeout for the federation to be created.
  // Errors: INVALID_ARGUMENT     an option, or another layout
  //         FAILED_PRECONDITION  the federation protects the site too little
  static Result<std::unique_ptr<Site>> Join(FederationOptions federation,
                                            SiteOptions options);
  virtual ~Site() = default;

  // Waits up to `wait`, at most 5 s, for a task. Call it in a loop: each call
  // may instead run one step of secure aggregation and return kNone. A task
  // that has no response by the next call is declined.
  // Errors: ALREADY_EXISTS  another process has taken this site's name
  virtual Result<SiteTask> Poll(
      std::chrono::milliseconds wait = std::chrono::seconds(5)) = 0;

  // These respond to kTrain and kEvaluate. They return false, and log the
  // cause, if the contribution is rejected.
  // Shapes: update [model.size()], the trained model minus SiteTask::model;
  //         metrics that are not finite or follow the first 16 are ignored.
  // Errors: FAILED_PRECONDITION  there is no such task
  //         OUT_OF_RANGE         the last five updates were all non-finite
  virtual Result<bool> Submit(std::span<const float> update) = 0;
  virtual Result<bool> Report(const std::map<std::string, double>& metrics) = 0;
};

}  // namespace sdk
}  // namespace paramo
