#include "client/cli/demo/demo_clicks.h"

#include <cerrno>
#include <cmath>
#include <fstream>

#include "common/base/random.h"
#include "common/base/status.h"

namespace paramo::cli {
namespace {

constexpr int kImpressions = 100'000;

// A fixed hidden property of item `id`, in [-1, 1).
double Trait(uint64_t id, uint64_t trait) {
  return 2 * BitGen(Mix64(id) + trait).Uniform() - 1;
}

// Low ids are drawn far more often than high ones.
uint64_t DrawId(BitGen& random, double count) {
  return static_cast<uint64_t>(count * std::pow(random.Uniform(), 3));
}

}  // namespace

absl::Status WriteSyntheticClicks(const std::string& file) {
  std::ofstream out(file);
  out << "clicked,position,user,ad,site,hour\n";
  BitGen random(1);
  for (int i = 0; i < kImpressions && out; ++i) {
    const uint64_t position = 1 + random.Below(8);
    const uint64_t user = DrawId(random, 500);
    const uint64_t ad = DrawId(random, 200);
    const uint64_t site = DrawId(random, 50);
    const uint64_t hour = random.Below(24);
    const double affinity =
        Trait(user, 0) * Trait(ad, 1) + Trait(user, 2) * Trait(ad, 3);
    const double logit = 4 * affinity + Trait(ad, 4) + Trait(site, 5) +
                         0.3 * Trait(hour, 6) - std::log(position);
    const bool clicked = random.Uniform() < 1 / (1 + std::exp(-logit));
    out << clicked << ',' << position << ",u" << user << ",a" << ad << ",s"
        << site << ',' << hour << '\n';
  }
  out.close();
  return out ? absl::OkStatus() : ErrnoStatus(errno, "cannot write " + file);
}

}  // namespace paramo::cli
