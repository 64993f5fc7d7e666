// Package configwarning holds the phrases that classify a warning about
// configuration. They decide whether istiod gets a NACK, and whether preflight
// blocks a switch.
//
// Telemetry and filters return their warnings as text. A producer therefore builds
// its warning from one of these constants, and a consumer looks only for them.
// They can be reworded, because both are in the same program. The
// exceptions are [IsUnsupported] and [AreUnsupported], which many messages spell out.
package configwarning

import (
	"slices"
	"strings"
)

// These phrases mark a value that Envoy rejects.
const (
	StrayPercent     = "write %% for a percent sign"
	InvalidOperator  = "prints nothing: " // between an operator and its error
	RejectedOperator = "operator %"       // starts the error for a whole format string
	LogDisabled      = "this access log is disabled"
	InvalidLogFilter = "filter.extension_filter.expression: " // precedes an error
	UnknownCipher    = "ignoring unknown cipher suite"
	InvalidKeys      = "local_jwks: all tokens will be rejected: " // precedes an error
)

// These phrases mark a feature that only this proxy lacks. They override those
// above, so an error that can become part of such a warning must use them.
const (
	IsUnsupported  = "is not supported"
	AreUnsupported = "are not supported"
)

// UnfetchedKeys starts the warning for keys that istiod could not fetch, and
// precedes their issuer. Envoy rejects that issuer's tokens too.
const UnfetchedKeys = "local_jwks: all tokens from issuer "

// These phrases mark a setting that has no effect in Envoy either.
const (
	AsInEnvoy      = "as in Envoy"
	FilterDisabled = ": disabled" // ends the warning
)

// RewriteSkipped ends the warning for an invalid substitution, which Envoy accepts
// and skips too.
const RewriteSkipped = "; the rewrite is skipped"

// InvalidRedirectCode is the error for a VirtualService's route that has no action.
// istiod omits the whole redirect, so only a client of Kubernetes can see the code.
const InvalidRedirectCode = "redirectCode must be 301, 302, 303, 307 or 308"

// RestartFreesMemory ends the reason for a plugin update that does not fit into
// memory beside the running version. Unlike other holds, a restart can end this one.
const RestartFreesMemory = "alternatively, restart the waypoint to free the running version's memory, " +
	"unless other plugins need it"

// IsMistake reports whether Envoy rejects the setting that a warning is about. The
// sweep in e2e/fake compares the result with Envoy's, but only for the values that
// it generates.
func IsMistake(warning string) bool {
	has := func(phrase string) bool { return strings.Contains(warning, phrase) }
	if has(InvalidKeys) {
		return true // Envoy also rejects a key set in which all keys are unsupported
	}
	if has(IsUnsupported) || has(AreUnsupported) {
		return false
	}
	mistakes := []string{
		StrayPercent,
		InvalidOperator,
		": " + RejectedOperator, // after the name of a field
		LogDisabled,
		InvalidLogFilter,
		UnknownCipher,
	}
	return slices.ContainsFunc(mistakes, has)
}

// MentionsSupport reports whether an error is about a feature that only this proxy
// lacks. Errors word that in more ways than warnings do, such as "is only supported".
// "Unsupported" does not count, because Go's errors for regular expressions that
// Envoy rejects too have that word, as do many scripts that an error may quote.
func MentionsSupport(text string) bool { return strings.Contains(text, " supported") }

// IsSameAsEnvoy reports whether a warning is about a setting that has no effect in
// Envoy either.
func IsSameAsEnvoy(warning string) bool {
	return strings.Contains(warning, AsInEnvoy) || strings.HasSuffix(warning, FilterDisabled)
}
