package h2

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/waypoint/message"
)

// Options of a connection. The zero value is usable: each field that is zero takes its default.
type Options struct {
	// MaxConcurrentStreams is what a server advertises and enforces. Default 100: istiod's waypoint listener says so, and
	// ztunnel opens up to 100 whatever it is told.
	MaxConcurrentStreams uint32

	// PeerMaxStreams is what a client assumes of the server until its SETTINGS have come. Default 100 (RFC 9113, 6.5.2
	// recommends servers to allow no fewer).
	PeerMaxStreams uint32

	// InitialWindow is the receive window of a new stream in bytes. Default 64 KiB: enough for most messages in one go,
	// little enough for thousands of streams. The window of a stream that uses it up grows; see MaxWindow.
	InitialWindow uint32

	// MaxWindow is how far a stream's receive window may grow, in bytes. Default 4 MiB: 10 Gb/s at 3 ms.
	MaxWindow uint32

	// ConnWindow is the connection's receive window in bytes. Default 16 MiB, as ztunnel. It does not bound memory (it is
	// given back as bytes arrive), only bytes in flight.
	ConnWindow uint32

	// MaxFrameSize is what we accept, in bytes; 16384 to 16777215. Default 16384: a TLS record.
	MaxFrameSize uint32

	// MaxHeaderListSize is the largest head or trailers that we accept, in bytes as RFC 9113, 6.5.2 counts them. Default
	// 60 KiB, as Envoy.
	MaxHeaderListSize uint32

	// EnableConnectProtocol lets clients of a server use extended CONNECT (RFC 8441). Default off: such a request is
	// malformed.
	EnableConnectProtocol bool

	// KeepaliveInterval is the time between PINGs; 0: none are sent (xDS connection_keepalive.interval; istiod: 10 s).
	KeepaliveInterval time.Duration

	// KeepaliveTimeout is how long an answer to such a PING may take before the connection is closed. Default 20 s (istiod).
	KeepaliveTimeout time.Duration

	// IdleTimeout closes a connection that had no stream for so long; 0: never.
	IdleTimeout time.Duration

	// MaxAge ends a connection in order when it has lived so long; 0: never. Streams that are open then finish.
	MaxAge time.Duration

	// MaxStreams ends a server's connection in order when the client has opened so many streams; 0: no limit. Some more may come:
	// those that are on their way when the client learns of it are served.
	MaxStreams uint32

	// PrefaceTimeout is how long the peer may take for its first SETTINGS. Default 10 s, as TCP and TLS set-up in ztunnel.
	PrefaceTimeout time.Duration

	// Limits against abuse.
	Limits Limits

	// Budget for receive windows, shared by the connections of a process; nil: each stream may grow to MaxWindow.
	Budget *Budget

	// Overloaded tells whether a server refuses another stream while Budget is exhausted; nil: it does. It runs on the connection's
	// reader, and must not wait.
	Overloaded func() (refuse bool)

	// Workers run a server's handlers; nil: each stream gets a goroutine of its own.
	Workers *WorkerPool

	// OnGoAway is called once, from any goroutine, when the connection takes no new streams any more: the peer said so, this
	// side shuts down, or it ended. It must not block.
	OnGoAway func(*Conn)

	// Logger takes what went wrong with a stream (debug) and panics of handlers (error). Default: slog.Default().
	Logger *slog.Logger
}

func (o Options) withDefaults() Options {
	o.MaxConcurrentStreams = cmp.Or(o.MaxConcurrentStreams, 100)
	o.PeerMaxStreams = cmp.Or(o.PeerMaxStreams, 100)
	o.InitialWindow = cmp.Or(o.InitialWindow, 1<<16)
	o.MaxWindow = cmp.Or(o.MaxWindow, 4<<20)
	o.ConnWindow = cmp.Or(o.ConnWindow, 16<<20)
	o.MaxFrameSize = cmp.Or(o.MaxFrameSize, defaultMaxFrameSize)
	o.MaxHeaderListSize = cmp.Or(o.MaxHeaderListSize, 60<<10)
	o.KeepaliveTimeout = cmp.Or(o.KeepaliveTimeout, 20*time.Second)
	o.PrefaceTimeout = cmp.Or(o.PrefaceTimeout, 10*time.Second)
	o.InitialWindow = min(o.InitialWindow, maxWindow)
	o.MaxWindow = min(max(o.MaxWindow, o.InitialWindow), maxWindow)
	o.ConnWindow = min(max(o.ConnWindow, defaultWindow), maxWindow)
	o.MaxFrameSize = min(max(o.MaxFrameSize, defaultMaxFrameSize), maxFrameSize)
	o.Limits = o.Limits.withDefaults()
	o.Logger = cmp.Or(o.Logger, slog.Default())
	return o
}

// Limits bound what a peer can make this side do without doing anything useful itself. Whoever exceeds one gets
// GOAWAY(ENHANCE_YOUR_CALM). Zero fields take their defaults.
type Limits struct {
	// MaxHeaderFields is the number of fields in one head or in trailers; more is answered like a list that is too large.
	// Default 100, as Envoy. Cookie crumbs count one by one.
	MaxHeaderFields int

	// MaxContinuations is the number of CONTINUATION frames in one header block. Default 16: with full frames that is four
	// times the header list limit. Without a limit a peer keeps the reader decoding for nothing (CVE-2024-27316).
	MaxContinuations int

	// ResetBurst and ResetsPerSecond bound streams that are given up: RST_STREAM by the peer (CVE-2023-44487, "rapid reset")
	// and streams that this side resets for the peer's fault (CVE-2025-8671, "MadeYouReset"). A reset by the peer does not
	// count once response data has been sent. Each stream that completes allows one more.
	// Defaults 500, Envoy's threshold for premature resets, and 50.
	ResetBurst      int
	ResetsPerSecond int

	// ControlBurst and ControlsPerSecond bound frames that move no data: PING (CVE-2019-9512), PRIORITY (-9513), SETTINGS
	// (-9515; each setting counts ten, since it may touch every stream), DATA and HEADERS without content (-9518), WINDOW_UPDATE and
	// frames of unknown type. Each frame that moves data, in either direction, allows twenty more: peers that
	// measure bandwidth PING once per round trip. Defaults 1,000 and 100; Envoy holds at most 1,000 control frames, and
	// allows ten WINDOW_UPDATEs for each of its DATA frames, which are half as long.
	ControlBurst      int
	ControlsPerSecond int

	// MaxQueuedControls is the number of control frames that may wait in the output while the peer does not read. Default
	// 1,000, as Envoy.
	MaxQueuedControls int

	// MaxInformational is the number of informational responses to one request. Default 16; more than a few are never of
	// use, and each waits in memory until it is read.
	MaxInformational int
}

func (l Limits) withDefaults() Limits {
	l.MaxHeaderFields = cmp.Or(l.MaxHeaderFields, 100)
	l.MaxContinuations = cmp.Or(l.MaxContinuations, 16)
	l.ResetBurst = cmp.Or(l.ResetBurst, 500)
	l.ResetsPerSecond = cmp.Or(l.ResetsPerSecond, 50)
	l.ControlBurst = cmp.Or(l.ControlBurst, 1000)
	l.ControlsPerSecond = cmp.Or(l.ControlsPerSecond, 100)
	l.MaxQueuedControls = cmp.Or(l.MaxQueuedControls, 1000)
	l.MaxInformational = cmp.Or(l.MaxInformational, 16)
	return l
}

// bucket is a token bucket that looks at the clock only when it is empty. It belongs to the reader.
type tokenBucket struct {
	tokens, burst, perSecond int
	lastRefill               time.Time
	// earned is taken before tokens. It is not bounded by burst: a client that takes a long download in small reads may answer
	// a window full of DATA with thousands of WINDOW_UPDATEs before it gets any more.
	earnedTokens int
}

func newTokenBucket(burst, perSecond int) tokenBucket {
	return tokenBucket{tokens: burst, burst: burst, perSecond: perSecond, lastRefill: time.Now()}
}

func (b *tokenBucket) take(n int) bool {
	if b.earnedTokens >= n {
		b.earnedTokens -= n
		return true
	}
	b.tokens -= n
	if b.tokens >= 0 {
		return true
	}
	now := time.Now()
	earned := int(min(now.Sub(b.lastRefill), time.Minute) * time.Duration(b.perSecond) / time.Second)
	if earned > 0 {
		b.lastRefill = now
		b.refill(earned)
	}
	return b.tokens >= 0
}

func (b *tokenBucket) refill(n int) { b.tokens = min(b.tokens+n, b.burst) }

// controlsPerData is how many control frames one frame with data allows. The longest DATA frame that is sent (32 KiB), read 4 KiB at
// a time, is answered with 16: a WINDOW_UPDATE for the stream and one for the connection each time. golang.org/x/net does so.
const controlFramesPerData = 20

// dribble is how long a DATA frame must be that the peer's window cuts short, to allow control frames. Who takes a long answer byte by byte
// makes this side work without end otherwise, since each WINDOW_UPDATE of 1 brings a frame that allows more of them (CVE-2019-9511).
const minEarningFrameSize = 1 << 10

// maxEarned bounds what DATA that was sent allows: enough for a WINDOW_UPDATE of 4 KiB for the stream and one for the connection
// over windows of 2 GiB, the largest there are.
const maxEarnedTokens = 1 << 20

// spendControl accounts for a frame that moves no data.
func (c *Conn) chargeControlFrames(n int, frameName string) error {
	if sent := c.out.dataFrames.Swap(0); sent > 0 {
		c.controlBucket.earnedTokens = int(min(int64(c.controlBucket.earnedTokens)+sent*controlFramesPerData,
			maxEarnedTokens))
	}
	if !c.controlBucket.take(n) {
		return newConnError(message.EnhanceYourCalm, "too many "+frameName+" frames")
	}
	return nil
}

// spendReset accounts for a stream that was given up by the peer or through its fault.
func (c *Conn) chargeReset() error {
	if done := c.completedStreams.Swap(0); done > 0 {
		c.resetBucket.refill(int(min(done, 1<<20)))
	}
	if !c.resetBucket.take(1) {
		return newConnError(message.EnhanceYourCalm, "too many streams were reset")
	}
	return nil
}
