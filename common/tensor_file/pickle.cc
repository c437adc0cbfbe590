// Python's module pickletools documents the opcodes.
#include "common/tensor_file/pickle.h"

#include <algorithm>
#include <cstring>
#include <map>
#include <utility>

#include "absl/strings/str_cat.h"

namespace paramo {
namespace {

// After the first error, its helpers return empty values and Run stops.
class PickleMachine {
 public:
  explicit PickleMachine(absl::string_view bytes) : rest_(bytes) {}

  absl::StatusOr<Pickle> Run() {
    while (is_valid_) {
      const auto opcode = static_cast<uint8_t>(TakeNumber(1));
      if (opcode == '.') {  // STOP
        pickle_.root = Top();
        if (is_valid_) return std::move(pickle_);
      } else if (is_valid_ && !PushValue(opcode) && !Combine(opcode)) {
        return absl::DataLossError(
            absl::StrCat("the pickle has the unsupported opcode 0x",
                         absl::Hex(opcode, absl::kZeroPad2)));
      }
    }
    return absl::DataLossError("the pickle is malformed");
  }

 private:
  bool PushValue(uint8_t opcode) {
    switch (opcode) {
      case 'K':  // BININT1
        return Push({.number = TakeNumber(1)});
      case 'M':  // BININT2
        return Push({.number = TakeNumber(2)});
      case 'J':  // BININT
        return Push({.number = TakeNumber(4)});
      case 0x8a:  // LONG1
        return Push({.number = TakeNumber(TakeNumber(1))});
      case 'G':  // BINFLOAT
        Take(8);
        return Push({});
      case 'X':  // BINUNICODE
        return Push({.text = Take(TakeNumber(4))});
      case 'c':  // GLOBAL
        TakeLine();
        return Push({.text = TakeLine()});
      case 'N':   // NONE
      case 0x88:  // NEWTRUE
      case 0x89:  // NEWFALSE
      case ')':   // EMPTY_TUPLE
      case ']':   // EMPTY_LIST
      case '}':   // EMPTY_DICT
        return Push({});
      case 'h':  // BINGET
      case 'j':  // LONG_BINGET
        stack_.push_back(memo_[TakeNumber(opcode == 'h' ? 1 : 4)]);
        return true;
      default:
        return false;
    }
  }

  bool Combine(uint8_t opcode) {
    switch (opcode) {
      case 0x80:  // PROTO
        Take(1);
        return true;
      case 'Q':  // BINPERSID; the id stands for the object
        return true;
      case '(':  // MARK
        marks_.push_back(stack_.size());
        return true;
      case 'q':  // BINPUT
      case 'r':  // LONG_BINPUT
        memo_[TakeNumber(opcode == 'q' ? 1 : 4)] = Top();
        return true;
      case 't':  // TUPLE
        return Push({.items = PopToMark()});
      case 0x85:  // TUPLE1
      case 0x86:  // TUPLE2
      case 0x87:  // TUPLE3
        return Push({.items = Pop(opcode - 0x84)});
      case 'R':  // REDUCE
        return Push({.items = Pop(2), .is_call = true});
      case 'a':  // APPEND
        return Extend(Pop(1));
      case 's':  // SETITEM
        return Extend(Pop(2));
      case 'e':  // APPENDS
      case 'u':  // SETITEMS
        return Extend(PopToMark());
      default:
        return false;
    }
  }

  absl::string_view Take(size_t count) {
    is_valid_ = is_valid_ && count <= rest_.size();
    if (!is_valid_) return "";
    const absl::string_view taken = rest_.substr(0, count);
    rest_.remove_prefix(count);
    return taken;
  }

  absl::string_view TakeLine() {
    const absl::string_view line = Take(rest_.find('\n'));
    Take(1);
    return line;
  }

  uint64_t TakeNumber(size_t bytes) {
    const absl::string_view taken = Take(bytes);
    uint64_t number = 0;
    std::memcpy(&number, taken.data(), std::min(taken.size(), sizeof number));
    return number;
  }

  size_t Top() {
    is_valid_ = is_valid_ && !stack_.empty();
    return is_valid_ ? stack_.back() : 0;
  }

  std::vector<size_t> Pop(size_t count) {
    is_valid_ = is_valid_ && count <= stack_.size();
    if (!is_valid_) return {};
    std::vector<size_t> items(stack_.end() - count, stack_.end());
    stack_.resize(stack_.size() - count);
    return items;
  }

  std::vector<size_t> PopToMark() {
    is_valid_ = is_valid_ && !marks_.empty() && marks_.back() <= stack_.size();
    if (!is_valid_) return {};
    const size_t count = stack_.size() - marks_.back();
    marks_.pop_back();
    return Pop(count);
  }

  // These two return true, which means that the opcode is known.
  bool Push(PickleNode node) {
    stack_.push_back(pickle_.nodes.size());
    pickle_.nodes.push_back(std::move(node));
    return true;
  }

  bool Extend(const std::vector<size_t>& items) {
    std::vector<size_t>& own = pickle_.nodes[Top()].items;
    own.insert(own.end(), items.begin(), items.end());
    return true;
  }

  absl::string_view rest_;
  bool is_valid_ = true;
  // Node 0 is empty, and stands for an unknown memo entry.
  Pickle pickle_ = {.nodes = std::vector<PickleNode>(1)};
  std::vector<size_t> stack_;
  std::vector<size_t> marks_;  // heights of the stack
  std::map<uint64_t, size_t> memo_;
};

}  // namespace

const PickleNode& Pickle::Item(const PickleNode& node, size_t index) const {
  static const PickleNode* const kEmpty = new PickleNode();
  return index < node.items.size() ? nodes[node.items[index]] : *kEmpty;
}

absl::StatusOr<Pickle> ParsePickle(absl::string_view bytes) {
  return PickleMachine(bytes).Run();
}

}  // namespace paramo
