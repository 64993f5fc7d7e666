package jwtauthn

import (
	"fmt"
	"strings"
	"time"

	"github.com/gowaypoint/gowaypoint/telemetry/failures"
)

// why says for the log of failures what was wrong with a token, with what it says of itself. Nobody has verified that.
func (c *check) why(s status) (failures.Cause, string) {
	if c.unfetched != "" && (s == fetchFailed || s == unknownKey || s == notVerified) {
		return failures.TokenKeysMissing, strings.TrimSuffix(c.unfetched+"; "+c.issuer(), "; ")
	}
	said := s.String()
	if t := c.about; t != nil {
		switch s {
		case expired:
			said += " since " + date(t.expires)
		case notYetValid:
			said += ", valid from " + date(t.notBefore)
		case wrongAudience:
			said += fmt.Sprintf(": %q", strings.Join(t.audiences[:min(len(t.audiences), 3)], ","))
		}
	}
	if issuer := c.issuer(); issuer != "" {
		said += "; " + issuer
	}
	return failures.TokenRefused, said
}

func (c *check) issuer() string {
	if c.about == nil || c.about.issuer == "" {
		return ""
	}
	return fmt.Sprintf("issuer %q", c.about.issuer[:min(len(c.about.issuer), 100)])
}

func date(seconds uint64) string {
	return time.Unix(int64(min(seconds, 1<<40)), 0).UTC().Format(time.DateTime) + " UTC" //nolint:gosec // bounded
}
