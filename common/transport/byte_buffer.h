// Between gRPC's byte buffers and ours, without copying the bytes.
#pragma once

#include "common/base/limits.h"
#include "common/mem/buffer.h"
#include "common/mem/rope.h"

namespace grpc {
class ByteBuffer;
}

namespace paramo {

// gRPC decrypts into blocks of this size.
inline constexpr size_t kTlsReadBlockBytes = size_t{8} << 10;

// Takes the bytes of `buffer`, which is left empty.
//
// pinned_bytes of the result: every distinct block that its pieces lie in
// counts as `block_bytes`, or as the bytes of it that the message holds when
// those are more. gRPC shares a block among the messages that arrived in it
// and frees it with the last of them, so one queued 64-byte push holds back
// 64 KiB. Messages that share a block count it each: an upper bound, which
// errs on the side of refusing early.
Rope ToRope(grpc::ByteBuffer& buffer, size_t block_bytes = kReadBlockBytes);

// Hands the blocks of `message` to gRPC, which frees them when sent.
grpc::ByteBuffer ToByteBuffer(Message message);

}  // namespace paramo
