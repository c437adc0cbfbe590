#include "client/cli/demo/demo_clicks.h"

#include <cerrno>
#include <cmath>
#include <fstream>

#include "absl/strings/str_cat.h"
#include "absl/strings/str_join.h"
#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

// A fixed hidden property of item `id`, in [-1, 1).
double Trait(uint64_t id, uint64_t trait) {
  return 2 * BitGen(Mix64(id) + trait).Uniform() - 1;
}

// Low ids are drawn far more often than high ones.
uint64_t DrawId(BitGen& random, double count) {
  return static_cast<uint64_t>(count * std::pow(random.Uniform(), 3));
}

}  // namespace

std::vector<std::string> ClickCategories(const ClickOptions& options) {
  std::vector<std::string> names = {"user", "ad", "site", "hour"};
  for (uint64_t i = 0; options.ids > 0 && i < ClickOptions::kIdColumns; ++i) {
    names.push_back(absl::StrCat("id", i));
  }
  return names;
}

absl::Status WriteSyntheticClicks(const ClickOptions& options,
                                  const std::string& file) {
  std::ofstream out(file);
  out << "clicked,position," << absl::StrJoin(ClickCategories(options), ",")
      << '\n';
  BitGen random(1);
  const uint64_t column_ids = options.ids / ClickOptions::kIdColumns;
  std::vector<uint64_t> ids(column_ids > 0 ? ClickOptions::kIdColumns : 0);
  for (uint64_t i = 0; i < options.examples && out; ++i) {
    const uint64_t position = 1 + random.Below(8);
    const uint64_t user = DrawId(random, 500);
    const uint64_t ad = DrawId(random, 200);
    const uint64_t site = DrawId(random, 50);
    const uint64_t hour = random.Below(24);
    const double affinity =
        Trait(user, 0) * Trait(ad, 1) + Trait(user, 2) * Trait(ad, 3);
    double logit = 4 * affinity + Trait(ad, 4) + Trait(site, 5) +
                   0.3 * Trait(hour, 6) - std::log(position);
    for (size_t column = 0; column < ids.size(); ++column) {
      ids[column] = column * column_ids + random.Below(column_ids);
      logit += 0.2 * Trait(ids[column], 7);
    }
    const bool clicked = random.Uniform() < 1 / (1 + std::exp(-logit));
    out << clicked << ',' << position << ",u" << user << ",a" << ad << ",s"
        << site << ',' << hour;
    for (const uint64_t id : ids) out << ',' << id;
    out << '\n';
  }
  out.close();
  return out ? absl::OkStatus() : ErrnoStatus(errno, "cannot write " + file);
}

}  // namespace paramo::cli
