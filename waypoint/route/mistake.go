package route

import "errors"

// A MistakeError is a part of [Route.ConfigErr] that Envoy would reject too, as
// opposed to a feature that only this proxy lacks.
type MistakeError struct {
	// Filter names the extension whose per-route setting is invalid. It is empty
	// for a mistake in the route's action or headers.
	Filter string
	Err    error
}

func (e *MistakeError) Error() string { return e.Err.Error() }
func (e *MistakeError) Unwrap() error { return e.Err }

// Mistakes returns the mistakes for which r fails closed. It returns nil if r does
// not fail closed, or if it also has unsupported configuration.
func (r *Route) Mistakes() []*MistakeError { return onlyMistakes(r.ConfigErr) }

func onlyMistakes(err error) []*MistakeError {
	switch err := err.(type) { //nolint:errorlint // every branch of the tree must be examined
	case nil:
		return nil
	case *MistakeError:
		return []*MistakeError{err}
	case interface{ Unwrap() []error }:
		var all []*MistakeError
		for _, part := range err.Unwrap() {
			mistakes := onlyMistakes(part)
			if mistakes == nil {
				return nil
			}
			all = append(all, mistakes...)
		}
		return all
	}
	return onlyMistakes(errors.Unwrap(err))
}
