// Evidence that a page of a file is not older than the end of the process that
// wrote the page. See docs/formats/log.md, "Exit stamps".
//
// The stamp is a robust futex, so the kernel sets it when the process ends,
// even by SIGKILL. That write reaches the disk like any other unsynced write.
// A stamp that a later process finds pending has therefore been lost with the
// page cache, or was copied while its process ran.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <string>
#include <thread>

#include "absl/status/statusor.h"
#include "common/base/mutex.h"

namespace paramo {

// Owns a thread that only waits. Destruction sets the stamp, as an exit does.
class ExitStamp {
 public:
  enum class State {
    kAbsent,  // never armed, or damaged
    kPending,
    kSet,
  };

  // A stamp has 8 bytes, and `offset` is a multiple of 8.
  static State Read(const std::string& path, size_t offset);

  // Makes the stamp in an existing file pending, durably. If the system has no
  // robust futexes or cannot map the file, warns and makes the stamp absent.
  // Errors: of the disk
  static absl::StatusOr<std::unique_ptr<ExitStamp>> Arm(const std::string& path,
                                                        size_t offset);
  ~ExitStamp();

 private:
  ExitStamp() = default;
  // Returns the id of the thread that owns the futex, or 0 without support.
  uint32_t StartOwner(int fd, size_t offset);
  void RunOwner();

  // Mappings. Only the kernel touches `file_`, so a full disk raises no SIGBUS.
  std::shared_ptr<void> file_;
  std::shared_ptr<void> list_;
  std::thread owner_;

  Mutex mu_;
  CondVar changed_;
  bool started_ ABSL_GUARDED_BY(mu_) = false;
  uint32_t owner_id_ ABSL_GUARDED_BY(mu_) = 0;
  bool ending_ ABSL_GUARDED_BY(mu_) = false;
};

}  // namespace paramo
