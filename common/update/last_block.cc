#include "common/update/last_block.h"

#include <algorithm>
#include <span>
#include <utility>
#include <vector>

#include "common/update/row_header.h"

namespace paramo {
namespace {

class LastBlockRule final : public Rule {
 public:
  LastBlockRule(std::unique_ptr<Rule> rule, uint64_t elements)
      : rule_(std::move(rule)), elements_(elements) {}

  const RuleInfo& info() const override { return rule_->info(); }
  uint32_t Apply(const RuleBatch& batch) const override {
    return WithZeros(batch, [&] { return rule_->Apply(batch); });
  }
  uint32_t ApplyScalar(const RuleBatch& batch) const override {
    return WithZeros(batch, [&] { return rule_->ApplyScalar(batch); });
  }
  uint32_t ApplyAtWidth(const RuleBatch& batch, uint32_t lanes) const override {
    return WithZeros(batch, [&] { return rule_->ApplyAtWidth(batch, lanes); });
  }

 private:
  // Returns no elements unless the batch has a partly used block.
  std::span<float> FindUnused(const RuleBatch& batch) const {
    const uint64_t used = elements_ % batch.dim;
    for (size_t i = 0; used > 0 && i < batch.n; ++i) {
      std::byte* row = batch.rows[i];
      if (reinterpret_cast<RowHeader*>(row)->key == elements_ / batch.dim) {
        auto* value = reinterpret_cast<float*>(row + sizeof(RowHeader));
        return {value + used, batch.dim - used};
      }
    }
    return {};
  }

  // It restores the values, because a skipped row must keep all its bytes.
  template <class Update>
  uint32_t WithZeros(const RuleBatch& batch, Update update) const {
    const std::span<float> unused = FindUnused(batch);
    const std::vector<float> before(unused.begin(), unused.end());
    std::ranges::fill(unused, 0.0f);
    const uint32_t skipped = update();
    std::ranges::copy(before, unused.begin());
    return skipped;
  }

  const std::unique_ptr<Rule> rule_;
  const uint64_t elements_;
};

}  // namespace

std::unique_ptr<Rule> IgnoreUnusedElements(std::unique_ptr<Rule> rule,
                                           uint64_t elements) {
  return std::make_unique<LastBlockRule>(std::move(rule), elements);
}

}  // namespace paramo
