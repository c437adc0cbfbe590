// Counts, for each column, the values that training never saw.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "common/features/example.h"

namespace paramo {

// The column of each field, in order. Empty for LIBSVM.
std::vector<std::string> FieldNames(const ExampleFormat& format);

// Threads: one.
class UnseenValues {
 public:
  explicit UnseenValues(const ExampleFormat& format);

  // Returns whether this is the first unseen value of the field.
  bool Add(uint32_t field, bool unseen) {
    ++fields_[field].values;
    fields_[field].unseen += unseen;
    return fields_[field].unseen == 1 && unseen;
  }

  // A value that was unseen, to be shown in a warning.
  std::string& sample(uint32_t field) { return fields_[field].sample; }

  uint64_t unseen(uint32_t field) const { return fields_[field].unseen; }
  std::vector<float> Shares() const;  // by field

  // Returns "21 (2.1 %) in column `user`, ...", or "none".
  std::string Describe() const;

  // Returns a message for each field whose share is far above `expected`, which
  // is the Shares() of held-out data, or empty if they are unknown.
  std::vector<std::string> Warnings(std::span<const float> expected) const;

 private:
  struct Field {
    std::string name;
    uint64_t values = 0;
    uint64_t unseen = 0;
    std::string sample = {};

    double share() const {
      return unseen == 0 ? 0 : static_cast<double>(unseen) / values;
    }
  };
  std::vector<Field> fields_;
};

}  // namespace paramo
