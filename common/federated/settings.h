// The settings of a federation. The job file, the SDKs and the aggregator all
// use this reader. docs/strategies/federated.md describes the keys.
#pragma once

#include <cstddef>
#include <cstdint>
#include <map>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "absl/time/time.h"

namespace paramo {
struct YamlNode;
}

namespace paramo::federated {

struct ReducerSettings {
  std::string name = "mean";
  size_t byzantine = 0;   // trimmed_mean and multi_krum
  size_t select = 0;      // multi_krum; 0 = all but `byzantine`
  double radius = 0;      // centred_clipping
  size_t iterations = 3;  // centred_clipping

  size_t UpdatesMin() const;
  bool operator==(const ReducerSettings&) const = default;
};

struct SecureSettings {
  double threshold = 0.6;  // fraction of a neighbourhood
  size_t neighbours = 0;   // 0 = chosen from the cohort's size
  double range = 16;       // largest magnitude of an update's element

  bool operator==(const SecureSettings&) const = default;
};

struct PrivacySettings {
  double clip = 0;
  double noise = 0;  // standard deviation, as a multiple of `clip`
  double epsilon = 0;
  double delta = 1e-5;

  bool operator==(const PrivacySettings&) const = default;
};

// With two updates in a sum, each site could subtract its own.
inline constexpr size_t kSecureSitesMin = 3;

struct Settings {
  size_t rounds = 0;
  size_t sites = 0;
  size_t min_sites = 0;
  size_t per_round = 0;
  size_t quorum = 0;
  bool default_quorum = false;
  absl::Duration deadline = absl::Minutes(10);
  double max_weight = 100'000;
  size_t evaluate_every = 0;
  std::optional<size_t> keep_models;
  std::optional<int64_t> seed;  // of the sampling
  std::string rule = "sgd";
  std::map<std::string, double> rule_params = {{"lr", 1}};
  ReducerSettings reducer;
  std::optional<SecureSettings> secure;
  std::optional<PrivacySettings> privacy;

  double sampling_rate() const {
    return static_cast<double>(per_round) / static_cast<double>(sites);
  }
  // The weight that counts for a site that declares `declared`.
  double Weight(double declared) const;
  // Whether max_weight lessens that site's share of the mean.
  bool Caps(double declared) const {
    return !privacy && reducer.name == "mean" && declared > max_weight;
  }
  // The quorum while `empty` of the sites have no data.
  size_t Quorum(size_t empty) const;
  // How many evaluated models of `size` values are kept.
  size_t ModelsKept(size_t size) const;
  bool operator==(const Settings&) const = default;
};

// Errors: INVALID_ARGUMENT  a bad key or value, or an unsound combination
absl::StatusOr<Settings> ReadSettings(const YamlNode& node);
absl::StatusOr<Settings> ParseSettings(const std::string& text);

// Valid settings as one line of YAML.
std::string FlowText(const YamlNode& node);

}  // namespace paramo::federated
