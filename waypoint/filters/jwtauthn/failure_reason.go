package jwtauthn

import (
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// failureReason explains for the failure log why JWT verification ended with
// status s. It returns the category of the failure and a description. The
// description quotes claims of the token, which have not been verified.
func (c *verification) failureReason(s verifyStatus) (failures.Cause, string) {
	if c.jwksFailureReason != "" &&
		(s == statusJWKSFetchFailed || s == statusUnknownKey || s == statusVerificationFailed) {
		return failures.TokenKeysMissing, strings.TrimSuffix(c.jwksFailureReason+"; "+c.describeIssuer(), "; ")
	}
	reason := s.String()
	if t := c.lastTokenClaims; t != nil {
		switch s {
		case statusExpired:
			reason += " since " + formatUnixTime(t.expiresAt)
		case statusNotYetValid:
			reason += ", valid from " + formatUnixTime(t.notBefore)
		case statusWrongAudience:
			reason += fmt.Sprintf(": %q", strings.Join(t.audiences[:min(len(t.audiences), 3)], ","))
		}
	}
	if issuer := c.describeIssuer(); issuer != "" {
		reason += "; " + issuer
	}
	return failures.TokenRefused, reason
}

func (c *verification) describeIssuer() string {
	if c.lastTokenClaims == nil || c.lastTokenClaims.issuer == "" {
		return ""
	}
	return fmt.Sprintf("issuer %q", c.lastTokenClaims.issuer[:min(len(c.lastTokenClaims.issuer), 100)])
}

func formatUnixTime(seconds uint64) string {
	// Clamped, so it cannot overflow.
	return time.Unix(int64(min(seconds, 1<<40)), 0).UTC().Format(time.DateTime) + " UTC"
}
