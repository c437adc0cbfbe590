#include "common/federated/settings.h"

#include <algorithm>
#include <cmath>

#include "absl/strings/str_cat.h"
#include "common/base/status.h"
#include "common/config/yaml.h"
#include "common/federated/limits.h"

namespace paramo::federated {
namespace {

constexpr IntRange kSiteCount = {1, kSitesMax};
constexpr int64_t kRoundsMax = 1'000'000;
constexpr NumberRange kPositive = {1e-9, 1e9};
constexpr NumberRange kDecay = {0, 0.999999};

absl::Status ReadDeadline(YamlNode node, absl::Duration& deadline) {
  node.quoted = false;  // JSON has no other way to write "10m"
  PARAMO_ASSIGN_OR_RETURN(deadline, YamlDuration(node, {absl::Milliseconds(100),
                                                        absl::Hours(168)}));
  return absl::OkStatus();
}

void ReadServerRule(YamlMap& map, Settings& settings) {
  map.Choice("rule", settings.rule,
             {"sgd", "momentum", "adam", "uncorrected_adam", "yogi"});
  const auto read = [&](const char* key, double value, NumberRange range) {
    map.Number(key, value, range);
    settings.rule_params[key] = value;
  };
  const bool adaptive = settings.rule != "sgd" && settings.rule != "momentum";
  read("lr", adaptive ? 0.01 : 1, {0, 1e6});
  if (settings.rule == "momentum") read("momentum", 0.9, kDecay);
  if (!adaptive) return;
  read("beta1", 0.9, kDecay);
  read("beta2", 0.99, kDecay);
  read("eps", 1e-3, {1e-20, 1});
}

void ReadReducer(YamlMap& map, ReducerSettings& reducer) {
  map.Choice(
      "reducer", reducer.name,
      {"mean", "median", "trimmed_mean", "multi_krum", "centred_clipping"});
  const bool krum = reducer.name == "multi_krum";
  if (reducer.name != "mean") {
    map.Int("byzantine", reducer.byzantine, {0, kSitesMax});
    if (krum || reducer.name == "trimmed_mean") map.Required();
  }
  if (krum) map.Int("select", reducer.select, kSiteCount);
  if (reducer.name == "centred_clipping") {
    map.Number("radius", reducer.radius, kPositive).Required();
    map.Int("iterations", reducer.iterations, {1, 100});
  }
}

void ReadSecure(YamlMap& map, Settings& settings) {
  const YamlNode* node = map.Find("secure");
  if (node == nullptr) return;
  if (node->kind != YamlNode::Kind::kMap) {
    bool enabled = false;
    map.Bool("secure", enabled);
    if (enabled) settings.secure.emplace();
    return;
  }
  map.Map("secure", [&](YamlMap& part) {
    SecureSettings& secure = settings.secure.emplace();
    part.Number("threshold", secure.threshold, {0.51, 1});
    part.Int("neighbours", secure.neighbours, {4, kNeighboursMax});
    part.Number("range", secure.range, kPositive);
  });
}

void ReadPrivacy(YamlMap& map, PrivacySettings& privacy) {
  map.Number("clip", privacy.clip, kPositive).Required();
  map.Number("noise", privacy.noise, {0.05, 1000}).Required();
  map.Number("epsilon", privacy.epsilon, kPositive).Required();
  map.Number("delta", privacy.delta, {1e-30, 0.5});
}

absl::Status CheckSoundness(const YamlNode& node, const Settings& settings) {
  const std::string& reducer = settings.reducer.name;
  if (settings.secure && reducer != "mean") {
    return node.Error(absl::StrCat(
        "secure aggregation reveals only the sum, but reducer ", reducer,
        " needs each site's update; use reducer mean or turn `secure` off"));
  }
  if (!settings.privacy) return absl::OkStatus();
  if (reducer != "mean") {
    return node.Error(absl::StrCat(
        "the privacy noise is calibrated to a sum of clipped updates, and one "
        "site can move reducer ",
        reducer, " further; use reducer mean or remove `privacy`"));
  }
  if (node.Find("max_weight") != nullptr) {
    return node.Error(
        "with `privacy`, every site has weight 1, because weights depend on "
        "private data; remove max_weight");
  }
  if (settings.seed) {
    return node.Error(
        "the privacy guarantee depends on nobody knowing which sites are "
        "sampled; remove seed");
  }
  if (settings.evaluate_every != 0) {
    return node.Error(
        "the sites' metrics carry no noise and would bypass the privacy "
        "budget; remove evaluate_every and evaluate on public data");
  }
  return absl::OkStatus();
}

size_t UpdatesNeeded(const Settings& settings) {
  return settings.secure ? kSecureSitesMin : settings.reducer.UpdatesMin();
}

absl::Status CompleteCounts(const YamlNode& node, Settings& settings) {
  if (settings.min_sites == 0) settings.min_sites = settings.sites;
  if (settings.per_round == 0) settings.per_round = settings.sites;
  if (std::max(settings.min_sites, settings.per_round) > settings.sites) {
    return node.Error("min_sites and per_round cannot exceed sites");
  }
  const size_t needed = UpdatesNeeded(settings);
  const size_t pool = settings.privacy ? settings.sites : settings.per_round;
  if (settings.quorum == 0) {
    settings.default_quorum = true;
    settings.quorum =
        std::max(needed, std::min(pool / 2 + 1, settings.min_sites));
  }
  if (std::min(settings.quorum, settings.per_round) < needed) {
    return node.Error(absl::StrCat(
        settings.secure ? "secure aggregation" : settings.reducer.name,
        " needs at least ", needed,
        " updates in a round; raise sites, per_round and quorum to that"));
  }
  if (settings.quorum <= pool) return absl::OkStatus();
  return node.Error(absl::StrCat("quorum ", settings.quorum, " exceeds the ",
                                 pool, " sites of a round"));
}

// A secure round aborts if Poisson sampling picks too few sites, which the
// accountant does not model. An event of probability p adds at most
// p (1 + e^epsilon) to delta, so a tenth of delta is set aside for it.
absl::Status ReserveDelta(const YamlNode& node, Settings& settings) {
  if (settings.per_round == settings.sites) return absl::OkStatus();
  PrivacySettings& privacy = *settings.privacy;
  const double q = settings.sampling_rate();
  const double n = settings.quorum;
  double term = std::exp(n * std::log1p(-q) + privacy.epsilon);
  double cost = 0;
  for (size_t size = 0; size < kSecureSitesMin; ++size) {
    cost += settings.rounds * term * (1 + std::exp(-privacy.epsilon));
    term *= (n - size) / (size + 1) * q / (1 - q);
  }
  if (cost > privacy.delta / 10) {
    return node.Error(
        absl::StrCat("a cohort may average only ", n * q,
                     " sites (quorum x per_round / sites) and be too small for "
                     "secure aggregation, which would break the privacy "
                     "guarantee; raise per_round or quorum"));
  }
  privacy.delta *= 0.9;
  return absl::OkStatus();
}

}  // namespace

size_t ReducerSettings::UpdatesMin() const {
  if (name != "multi_krum") return 2 * byzantine + 1;
  return std::max(2 * byzantine + 3, select + byzantine);
}

double Settings::Weight(double declared) const {
  return privacy ? 1 : std::min(declared, max_weight);
}

size_t Settings::Quorum(size_t empty) const {
  if (!default_quorum || privacy) return quorum;
  const size_t majority = (sites - std::min(empty, sites)) / 2 + 1;
  return std::max(UpdatesNeeded(*this), std::min(quorum, majority));
}

size_t Settings::ModelsKept(size_t size) const {
  constexpr size_t kValuesMax = size_t{1} << 26;  // 256 MiB
  return keep_models.value_or(std::min<size_t>(32, kValuesMax / size));
}

absl::StatusOr<Settings> ReadSettings(const YamlNode& node) {
  Settings settings;
  YamlMap map(node);
  map.Int("rounds", settings.rounds, {1, kRoundsMax}).Required();
  map.Int("sites", settings.sites, kSiteCount).Required();
  map.Int("min_sites", settings.min_sites, kSiteCount);
  map.Int("per_round", settings.per_round, kSiteCount);
  map.Int("quorum", settings.quorum, kSiteCount);
  if (const YamlNode* deadline = map.Find("deadline")) {
    map.Fail(ReadDeadline(*deadline, settings.deadline));
  }
  map.Number("max_weight", settings.max_weight, kPositive);
  map.Int("evaluate_every", settings.evaluate_every, {0, kRoundsMax});
  if (map.Find("keep_models") != nullptr) {
    map.Int("keep_models", settings.keep_models.emplace(), {0, 256});
  }
  if (map.Find("seed") != nullptr) map.Int("seed", settings.seed.emplace());
  map.Map("server", [&](YamlMap& part) { ReadServerRule(part, settings); });
  ReadReducer(map, settings.reducer);
  ReadSecure(map, settings);
  map.Map("privacy", [&](YamlMap& part) {
    ReadPrivacy(part, settings.privacy.emplace());
  });
  PARAMO_RETURN_IF_ERROR(map.Finish());
  PARAMO_RETURN_IF_ERROR(CheckSoundness(node, settings));
  PARAMO_RETURN_IF_ERROR(CompleteCounts(node, settings));
  if (settings.secure && settings.privacy) {
    settings.secure->range = settings.privacy->clip;
    PARAMO_RETURN_IF_ERROR(ReserveDelta(node, settings));
  }
  return settings;
}

absl::StatusOr<Settings> ParseSettings(const std::string& text) {
  PARAMO_ASSIGN_OR_RETURN(const YamlNode root, ParseYaml(text, "settings"));
  return ReadSettings(root);
}

// Valid settings hold only maps, and scalars that need no quotes.
std::string FlowText(const YamlNode& node) {
  if (node.kind != YamlNode::Kind::kMap) return node.text;
  std::string text = "{";
  for (size_t i = 0; i < node.keys.size(); ++i) {
    absl::StrAppend(&text, i == 0 ? "" : ", ", node.keys[i], ": ",
                    FlowText(node.items[i]));
  }
  return text + "}";
}

}  // namespace paramo::federated
