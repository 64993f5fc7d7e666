// Package chart renders the Helm chart charts/waypoint for tests and for the
// lab.
//
// [Render] produces the same output as "helm template". It validates the values
// against the chart's schema and runs the templates with Helm's engine.
// [Decode] then parses the objects like an API server with strict field
// validation, so an unknown or duplicate field is an error.
package chart
