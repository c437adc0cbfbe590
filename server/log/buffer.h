// Where records wait for their segment, so that a kill of the process does not
// lose them: a file, mapped, whose bytes the kernel has as soon as they are
// written. docs/formats/log.md, "The buffer".
//
//   page of notes | block | block | block ...
//
// A note names the blocks of a batch in order, its place in the stream, and how
// many of its bytes are complete. There are two, since there are two batches at
// most: one that is being written to a segment and one that grows. Beside them
// stands how far the segments are written, and below that no note counts. After
// a power loss pages may be of any age, so under another boot id only what the
// seal beside the exit stamp vouches for does.
#pragma once

#include <atomic>
#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>

#include "absl/status/statusor.h"
#include "server/log/disk.h"

namespace paramo {

inline constexpr char kLogBufferName[] = "buffer";  // in the log's directory

// Owned by the log; outlives its batches. Threads: as LogBatch, which is its
// only user once the log is open.
class LogBuffer {
 public:
  static constexpr size_t kStampOffset = kLogPageBytes - 8;  // exit_stamp.h

  // The file in `dir` with what is in it, or a new one, of `bytes` of blocks.
  // `boot_id`: of the kernel that runs now.
  // Errors: of the disk; a file that was there is still there
  static absl::StatusOr<std::unique_ptr<LogBuffer>> Open(
      LogDisk& disk, const std::string& dir, size_t bytes,
      const std::string& boot_id);

  // Whether it was there, of this boot, and intact.
  bool found() const { return found_; }

  // The run that the exit stamp belongs to, or 0.
  uint64_t run() const;
  // For a file of another boot whose exit stamp is set. If the file has all
  // that its writer acknowledged, returns true and counts as found.
  bool TryVerify();

  // Of the process before this one, until Forget: where what it has written to
  // segments ends, in the stream, and the whole records behind that, in the
  // order in which they were appended. They mean something only if found().
  uint64_t written() const;
  const std::string& Leftover() const { return leftover_; }

  // The segments have them, and end at `written`. Before the first batch.
  void Forget(uint64_t written, uint64_t run);

  // A sync has failed. The kernel takes the pages for written from then on and
  // will not write them, so the process after this one must not believe them.
  void NoteFailedSync();
  bool sync_failed() const;  // of the process before this one, until Forget

  // ---- Blocks of kLogBlockBytes ---------------------------------------------

  size_t blocks() const { return blocks_; }
  uint8_t* Block(size_t index) const;
  // Nothing when the block is not one of these.
  std::optional<uint16_t> IndexOf(const uint8_t* block) const;

  // ---- Notes; batches are numbered 1, 2, 3, ... -----------------------------

  // It will lie at `position`. Its first block is used from byte `skipped` on.
  void Begin(uint64_t batch, uint64_t position, size_t skipped);
  void AddBlock(uint64_t batch, uint16_t block);
  // Everything up to here is there. `records_crc`: as in BatchHeader.
  void SetBytes(uint64_t batch, uint64_t bytes, uint32_t records_crc);
  // The segments have everything before `position`, whose blocks may be used
  // again.
  void SetWritten(uint64_t position);

 private:
  struct Note;
  struct Notes;
  struct Seal;

  LogBuffer(LogMemory memory, const std::string& boot_id);
  Note& NoteOf(uint64_t batch) const;
  bool HasValidParity() const;
  bool HasKnownFormat() const;
  std::optional<std::string> ReadLeftover() const;  // nullopt: damaged
  std::optional<std::string> ReadRecords(const Note& note) const;  // likewise
  std::optional<std::string> ReadSealedRecords(size_t index) const;

  const LogMemory memory_;
  Notes* const notes_;
  Seal* const seal_;
  const size_t blocks_;
  char boot_id_[40] = {};  // as the notes have it
  bool found_ = false;
  std::string leftover_;
};

}  // namespace paramo
