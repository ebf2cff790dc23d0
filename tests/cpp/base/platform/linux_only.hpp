#pragma once

#include <gtest/gtest.h>

#include "peercore/base/platform/system.hpp"

/// Skips a test in the POSIX build, which lacks `feature`.
#define LINUX_ONLY(feature) \
  if (peercore::platform::is_posix_build()) GTEST_SKIP() << (feature) << " is not available in the POSIX build"
