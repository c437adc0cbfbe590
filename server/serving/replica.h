// A serving replica, assembled from its parts. See docs/internals/serving.md.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "absl/status/statusor.h"
#include "absl/time/time.h"
#include "common/ranking/scorer.h"
#include "common/tls/credentials_ptr.h"
#include "common/transport/server/allowed_users.h"

namespace paramo::serving {

// docs/serve/serving.md describes the flags of the same names.
struct ReplicaOptions {
  std::string model;
  std::string store;
  std::string alias = "production";
  uint64_t version = 0;  // overrides the alias
  std::string listen = "127.0.0.1:7730";
  std::string metrics_listen = "127.0.0.1:0";
  std::string http_listen;  // empty: no scores
  absl::Duration score_timeout = absl::Seconds(10);
  AllowedUsers users;  // without TLS
  std::string data_dir;
  uint64_t row_bytes_max = 0;  // of rows and indexes in memory
  // Requests for scores have the same amount again.
  uint64_t request_bytes_max = uint64_t{64} << 20;
  uint32_t cpus = 1;
  uint32_t read_threads = 1;  // of the loader
  std::string row_format = "stored";
  uint32_t shards = 1;
  std::vector<std::string> peers;  // at least `shards`, unless that is 1
  uint32_t replica = 0;
  std::map<std::string, Similarity> approximate;
  absl::Duration poll_interval = absl::Seconds(1);
  absl::Duration grace = absl::Minutes(1);
  absl::Duration max_connection_age = absl::Minutes(1);
  tls::CredentialsPtr tls;
};

// The destructor lets the requests in progress finish. Threads: any.
class Replica {
 public:
  // Listens at once, and loads the first version in the background.
  // Errors: those of OpenBlobStore, DataServer::Start and MetricsHttp::Start
  static absl::StatusOr<std::unique_ptr<Replica>> Start(
      const ReplicaOptions& options);
  ~Replica();

  const std::string& address() const;
  const std::string& metrics_address() const;
  const std::string& http_address() const;  // empty without scores

  // Errors: UNAVAILABLE while it loads or drains; else why it cannot load
  absl::Status CheckReady() const;
  // Fails the readiness checks from now on, but keeps serving.
  void Drain();

 private:
  struct Parts;
  explicit Replica(std::unique_ptr<Parts> parts);

  const std::unique_ptr<Parts> parts_;
};

}  // namespace paramo::serving
