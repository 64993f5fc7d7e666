package telemetry

import "fmt"

// A Flag is one of Envoy's response flags, which explain why a response is not
// simply the upstream's response. The names and meanings are those of
// %RESPONSE_FLAGS% in Envoy's access log. The zero value means no flag.
type Flag uint8

// The response flags, in the order in which Envoy numbers them.
const (
	FlagNone                             Flag = iota
	FlagFailedLocalHealthCheck                // LH
	FlagNoHealthyUpstream                     // UH: 503, no healthy endpoint
	FlagUpstreamRequestTimeout                // UT: 504, upstream timeout
	FlagLocalReset                            // LR: the proxy reset the stream
	FlagUpstreamRemoteReset                   // UR: the upstream reset the stream
	FlagUpstreamConnectionFailure             // UF: upstream connection failed
	FlagUpstreamConnectionTermination         // UC: upstream closed the connection
	FlagUpstreamOverflow                      // UO: circuit breaker limit reached
	FlagNoRouteFound                          // NR: 404, or no filter chain
	FlagDelayInjected                         // DI
	FlagFaultInjected                         // FI
	FlagRateLimited                           // RL: 429, rate limited
	FlagUnauthorizedExternalService           // UAEX: denied by ext_authz
	FlagRateLimitServiceError                 // RLSE
	FlagDownstreamConnectionTermination       // DC: the client disconnected
	FlagUpstreamRetryLimitExceeded            // URX: retry or TCP connect limit reached
	FlagStreamIdleTimeout                     // SI
	FlagInvalidEnvoyRequestHeaders            // IH
	FlagDownstreamProtocolError               // DPE
	FlagUpstreamMaxStreamDurationReached      // UMSDR
	FlagResponseFromCacheFilter               // RFCF
	FlagNoFilterConfigFound                   // NFCF
	FlagDurationTimeout                       // DT: max connection duration reached
	FlagUpstreamProtocolError                 // UPE
	FlagNoClusterFound                        // NC: the route's cluster does not exist
	FlagOverloadManagerTerminated             // OM
	FlagDNSResolutionFailed                   // DF
	FlagDropOverload                          // DO
	FlagDownstreamRemoteReset                 // DR: the client reset the stream
	FlagUnconditionalDropOverload             // UDO
	numFlags
)

var flagNames = [numFlags]struct{ short, long string }{
	FlagFailedLocalHealthCheck:           {"LH", "FailedLocalHealthCheck"},
	FlagNoHealthyUpstream:                {"UH", "NoHealthyUpstream"},
	FlagUpstreamRequestTimeout:           {"UT", "UpstreamRequestTimeout"},
	FlagLocalReset:                       {"LR", "LocalReset"},
	FlagUpstreamRemoteReset:              {"UR", "UpstreamRemoteReset"},
	FlagUpstreamConnectionFailure:        {"UF", "UpstreamConnectionFailure"},
	FlagUpstreamConnectionTermination:    {"UC", "UpstreamConnectionTermination"},
	FlagUpstreamOverflow:                 {"UO", "UpstreamOverflow"},
	FlagNoRouteFound:                     {"NR", "NoRouteFound"},
	FlagDelayInjected:                    {"DI", "DelayInjected"},
	FlagFaultInjected:                    {"FI", "FaultInjected"},
	FlagRateLimited:                      {"RL", "RateLimited"},
	FlagUnauthorizedExternalService:      {"UAEX", "UnauthorizedExternalService"},
	FlagRateLimitServiceError:            {"RLSE", "RateLimitServiceError"},
	FlagDownstreamConnectionTermination:  {"DC", "DownstreamConnectionTermination"},
	FlagUpstreamRetryLimitExceeded:       {"URX", "UpstreamRetryLimitExceeded"},
	FlagStreamIdleTimeout:                {"SI", "StreamIdleTimeout"},
	FlagInvalidEnvoyRequestHeaders:       {"IH", "InvalidEnvoyRequestHeaders"},
	FlagDownstreamProtocolError:          {"DPE", "DownstreamProtocolError"},
	FlagUpstreamMaxStreamDurationReached: {"UMSDR", "UpstreamMaxStreamDurationReached"},
	FlagResponseFromCacheFilter:          {"RFCF", "ResponseFromCacheFilter"},
	FlagNoFilterConfigFound:              {"NFCF", "NoFilterConfigFound"},
	FlagDurationTimeout:                  {"DT", "DurationTimeout"},
	FlagUpstreamProtocolError:            {"UPE", "UpstreamProtocolError"},
	FlagNoClusterFound:                   {"NC", "NoClusterFound"},
	FlagOverloadManagerTerminated:        {"OM", "OverloadManagerTerminated"},
	FlagDNSResolutionFailed:              {"DF", "DnsResolutionFailed"},
	FlagDropOverload:                     {"DO", "DropOverload"},
	FlagDownstreamRemoteReset:            {"DR", "DownstreamRemoteReset"},
	FlagUnconditionalDropOverload:        {"UDO", "UnconditionalDropOverload"},
}

// String returns the flag's short name, such as "UH", as used in access logs
// and metric labels. It returns "-" for FlagNone.
func (f Flag) String() string {
	if f == FlagNone || f >= numFlags {
		return "-"
	}
	return flagNames[f].short
}

// Long returns the flag's long name, such as "NoHealthyUpstream", as printed by
// %RESPONSE_FLAGS_LONG%. It returns "-" for FlagNone.
func (f Flag) Long() string {
	if f == FlagNone || f >= numFlags {
		return "-"
	}
	return flagNames[f].long
}

// appendReadableName appends the flag's long name to dst as lowercase words,
// for example "no healthy upstream".
func (f Flag) appendReadableName(dst []byte) []byte {
	for i, c := range []byte(f.Long()) {
		if 'A' <= c && c <= 'Z' {
			if i > 0 {
				dst = append(dst, ' ')
			}
			c += 'a' - 'A'
		}
		dst = append(dst, c)
	}
	return dst
}

// ParseFlag returns the flag with the given short name, such as "UH". It
// returns an error if there is no such flag.
func ParseFlag(short string) (Flag, error) {
	for f := FlagNone + 1; f < numFlags; f++ {
		if flagNames[f].short == short {
			return f, nil
		}
	}
	return FlagNone, fmt.Errorf("unknown response flag %q", short)
}

// Flags is the set of response flags of one request or connection. It preserves
// the order in which the flags were set, because Envoy prints them in that
// order. Flags values are comparable and can be part of a map key.
//
// A set holds at most eight flags and ignores any further ones. No code path in
// the proxy sets more than four, and eight one-byte flags fit in a machine
// word.
type Flags uint64

const maxFlagsPerSet = 8

// FlagsOf returns a set that contains the given flags, in the given order.
func FlagsOf(list ...Flag) Flags {
	var flags Flags
	for _, f := range list {
		flags.Set(f)
	}
	return flags
}

// Set adds f to the set. It does nothing if f is already present or the set is
// full.
func (fs *Flags) Set(f Flag) {
	if f == FlagNone || f >= numFlags {
		return
	}
	for i := range maxFlagsPerSet {
		switch fs.nthResponseFlag(i) {
		case f:
			return
		case FlagNone:
			*fs |= Flags(f) << (8 * i)
			return
		}
	}
}

// Has reports whether f is in the set.
func (fs Flags) Has(f Flag) bool {
	for i := range maxFlagsPerSet {
		switch fs.nthResponseFlag(i) {
		case FlagNone:
			return false
		case f:
			return true
		}
	}
	return false
}

// Bits returns the set as Envoy's bit vector, which is the value of the CEL
// attribute response.flags. The bits follow Envoy's numbering of the flags,
// with LH as the lowest bit.
func (fs Flags) Bits() uint64 {
	var bits uint64
	for i := range maxFlagsPerSet {
		if f := fs.nthResponseFlag(i); f != FlagNone {
			bits |= 1 << (f - 1)
		}
	}
	return bits
}

func (fs Flags) nthResponseFlag(i int) Flag { return Flag(fs >> (8 * i)) }

// Append appends the comma-separated short names of the flags to dst, or "-" if
// the set is empty.
func (fs Flags) Append(dst []byte) []byte {
	return fs.appendCommaSeparatedNames(dst, Flag.String)
}

// AppendLong is like [Flags.Append] but appends the long names.
func (fs Flags) AppendLong(dst []byte) []byte {
	return fs.appendCommaSeparatedNames(dst, Flag.Long)
}

func (fs Flags) appendCommaSeparatedNames(dst []byte, name func(Flag) string) []byte {
	if fs == 0 {
		return append(dst, '-')
	}
	for i := 0; i < maxFlagsPerSet && fs.nthResponseFlag(i) != FlagNone; i++ {
		if i > 0 {
			dst = append(dst, ',')
		}
		dst = append(dst, name(fs.nthResponseFlag(i))...)
	}
	return dst
}

// Words returns a comma-separated, human-readable list of the flags, for
// example "no healthy upstream (UH)". It returns "" if the set is empty.
func (fs Flags) Words() string {
	var dst []byte
	for i := 0; i < maxFlagsPerSet && fs.nthResponseFlag(i) != FlagNone; i++ {
		if i > 0 {
			dst = append(dst, ", "...)
		}
		dst = append(fs.nthResponseFlag(i).appendReadableName(dst), " ("+fs.nthResponseFlag(i).String()+")"...)
	}
	return string(dst)
}

// String returns the comma-separated short names of the flags, or "-" if the
// set is empty.
func (fs Flags) String() string {
	switch {
	case fs == 0:
		return "-"
	case fs>>8 == 0:
		// A single flag is the common case and needs no allocation.
		return fs.nthResponseFlag(0).String()
	}
	return string(fs.Append(nil))
}
