// Counts the threads that use a resource, so that it can be closed under them.
#pragma once

#include <atomic>

namespace paramo::client {

// All accesses are sequentially consistent: either a Use sees the close, or the
// closing thread sees the Use. Threads: any.
class UseCount {
 public:
  class Use {
   public:
    explicit Use(UseCount& count);
    ~Use();
    Use(const Use&) = delete;
    Use& operator=(const Use&) = delete;

    // If false, the resource must not be touched.
    bool is_open() const { return count_ != nullptr; }

   private:
    UseCount* count_ = nullptr;
  };

  void Close() { is_closed_ = true; }
  bool is_closed() const { return is_closed_; }
  bool is_idle() const { return uses_ == 0; }

 private:
  std::atomic<int> uses_ = 0;
  std::atomic<bool> is_closed_ = false;
};

}  // namespace paramo::client
