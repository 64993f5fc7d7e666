package h2

import "testing"

// TestSendingDataRaisesControlFrameRateLimit verifies that the rate limit on a
// peer's control frames is raised for each DATA frame sent to that peer, up to
// a maximum.
func TestSendingDataRaisesControlFrameRateLimit(t *testing.T) {
	c := &Conn{controlFrameLimiter: newTokenBucket(10, 0)}
	c.writer.dataFramesSent.Add(1000)
	for i := range 1000*quotaPerDataFrame + 10 {
		if err := c.limitControlFrames(1, "WINDOW_UPDATE"); err != nil {
			t.Fatalf("limitControlFrames() for frame %d failed: %v", i, err)
		}
	}
	if c.limitControlFrames(1, "WINDOW_UPDATE") == nil {
		t.Error("limitControlFrames() over the burst = nil, want an error")
	}
	c.writer.dataFramesSent.Add(1 << 40)
	for range maxBonusTokens {
		if err := c.limitControlFrames(1, "WINDOW_UPDATE"); err != nil {
			t.Fatal(err)
		}
	}
	if c.limitControlFrames(1, "WINDOW_UPDATE") == nil {
		t.Error("limitControlFrames() over the maximum credit = nil, want an error")
	}
}
