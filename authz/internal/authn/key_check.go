package authn

import (
	"context"
	"errors"
	"fmt"

	"github.com/gowaypoint/gowaypoint/internal/shared/redact"
)

// A keyCheck says where to learn whether one rule has keys.
type keyCheck struct {
	rule, issuerName string
	// Either the rule is invalid, or its keys are remote.
	invalid error
	remote  *issuer
}

// addKeyCheck records p, for which setKeys has returned err, unless its keys are always there.
func (v *Verifier) addKeyCheck(p Provider, err error) {
	c := keyCheck{rule: p.Name, issuerName: p.Issuer, invalid: err}
	if p.RemoteKeys != nil {
		c.remote = v.issuers[keyLocation{p.Issuer, p.JWKSURI}]
	}
	if c.invalid != nil || c.remote != nil {
		v.keyChecks = append(v.keyChecks, c)
	}
}

// CheckKeys returns an error for each rule of v that has no usable keys. It first tries to
// fetch those, and waits for that no longer than ctx lasts.
func (v *Verifier) CheckKeys(ctx context.Context) error {
	var fetches []<-chan struct{}
	for _, i := range v.issuers {
		if i.keys.Usable() {
			continue
		}
		if done := i.keys.Retry(); done != nil {
			fetches = append(fetches, done)
		}
	}
	for _, done := range fetches {
		select {
		case <-done:
		case <-ctx.Done():
		}
	}

	var errs []error
	for _, c := range v.keyChecks {
		if cause := c.cause(); cause != nil {
			errs = append(errs, fmt.Errorf("issuer %q of RequestAuthentication %s has no usable keys: %w",
				redact.URL(c.issuerName), c.rule, cause))
		}
	}
	return errors.Join(errs...)
}

// cause returns why the rule has no usable keys, or nil if it has some.
func (c *keyCheck) cause() error {
	if c.remote == nil {
		return c.invalid
	}
	if c.remote.keys.Usable() {
		return nil
	}
	if failure := c.remote.fetcher.failure.Load(); failure != nil {
		return *failure
	}
	return fmt.Errorf("%s has not responded yet", serverOf(c.remote.fetcher.firstURL()))
}
