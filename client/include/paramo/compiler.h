// Rejects compiler settings under which a program cannot use the library. The
// SDK's structs hold standard containers, so both must agree on their layout.
#pragma once

#include <cstddef>

#if __cplusplus <= 201703L
#define PARAMO_UNSUPPORTED "Paramo needs C++20; compile with -std=c++20"
#elif !defined(__GLIBCXX__)
#define PARAMO_UNSUPPORTED "Paramo needs libstdc++; remove -stdlib=libc++"
#elif !_GLIBCXX_USE_CXX11_ABI
#define PARAMO_UNSUPPORTED "Paramo does not support -D_GLIBCXX_USE_CXX11_ABI=0"
#elif defined(_GLIBCXX_DEBUG)
#define PARAMO_UNSUPPORTED "Paramo does not support -D_GLIBCXX_DEBUG"
#endif

// A missing file stops the compiler, whereas dozens of errors follow an #error.
#ifdef PARAMO_UNSUPPORTED
#include PARAMO_UNSUPPORTED
#endif

// nvcc would warn at each assignment to such a class.
#ifdef __NVCC__
#define PARAMO_NODISCARD
#else
#define PARAMO_NODISCARD [[nodiscard]]
#endif

static_assert(
    [] {
      enum Small { kSmall };
      struct Padded {
        char first;
        double second;
      };
      return sizeof(Small) == sizeof(int) && sizeof(Padded) == 16;
    }(),
    "Paramo does not support -fshort-enums, -fpack-struct or #pragma pack");
