// Package apifields checks that every field of the Istio and Gateway APIs that
// can reach a waypoint has a test that observes its effect.
//
// testdata/fields.txt maps each field to such a test, or to the reason why
// there is none. The test walks the API definitions, so an Istio upgrade that
// adds a field fails until the field has been classified.
package apifields
