// Package policyfile makes an [authz.Chain] of files with Istio's AuthorizationPolicy objects, and follows the files when they change.
//
//	chain, err := policyfile.Load("policies/")         // once
//	chain, err := policyfile.Parse(text)               // of a string
//	watcher, err := policyfile.Watch("/etc/policies")  // such as a mounted ConfigMap; watcher.Current() is the chain that holds now
//
// All are what httpauthz.Middleware and the interceptors of grpcauthz take.
//
// # What is read
//
// YAML and JSON as kubectl takes and prints it: files, and folders with all their subfolders (*.yaml, *.yml and *.json; hidden files are passed over).
// The files may also come from an [fs.FS], such as an embed.FS. What is wrong is an error that names file, line and field, and all that is wrong comes
// at once. An input without a policy for the program is an error too: a guard without policies would be none.
//
// # Whom the policies guard
//
// The program stands for one Service of a mesh: the only one that the policies name in targetRefs, or [Options].For. Policies with targetRefs count as at its
// waypoint. Those with a selector, and those of the whole namespace or mesh, count as at its pods' sidecar. A request has to pass both, as in a mesh: where both
// have ALLOW policies, one of each has to match.
//
// A RequestAuthentication is not enforced: verifying tokens is the program's part, which then says with httpauthz.Options.Claims what is in them.
package policyfile

import (
	"io/fs"
	"log/slog"
	"time"

	"github.com/gowaypoint/gowaypoint/authz"
	"github.com/gowaypoint/gowaypoint/authz/x/manifest"
)

// Options say where policies are, and for whom. The zero value takes files of this machine.
type Options struct {
	// FS has the files. Paths are then as io/fs wants them: with slashes, and none at the start; "." is all of it.
	FS fs.FS
	// For is the Service that the program stands for, as Service/<namespace>/<name>; a ServiceEntry or a Gateway may be named likewise. Default: the
	// only one that the policies leave. Policies for others are passed over.
	For string
	// Labels are those of the program's pods, for policies with a selector. Default: as these say, if they all say the same and For is not set.
	Labels map[string]string

	// Every is how often Watch looks for changes. Default: a second. A change holds when it has been seen twice, so that no half-written file does.
	Every time.Duration
	// Changed is told by Watch what came of each change: nil, and the new policies hold; or what is wrong with them, and the last good ones go on
	// holding. It is called on the watcher's goroutine, which waits for it. Default: nobody is told but Log.
	Changed func(error)
	// Log is told what was assumed, what does not count, and by Watch each change. Default: slog.Default.
	Log *slog.Logger
}

// Load reads policies with zero [Options].
func Load(paths ...string) (authz.Chain, error) { return Options{}.Load(paths...) }

// Load reads the policies of files and folders. A policy with placeholders, such as a Helm template, is an error.
func (o Options) Load(paths ...string) (authz.Chain, error) {
	files := o.readSnapshot(paths)
	if files.err != nil {
		return nil, files.err
	}
	return o.compile(files.sources)
}

// Parse reads policies from text in YAML or JSON, with zero [Options].
func Parse(text string) (authz.Chain, error) { return Options{}.Parse(text) }

// Parse reads the policies of a text in YAML or JSON, such as a string of the program. FS does not count.
func (o Options) Parse(text string) (authz.Chain, error) {
	return o.compile([]manifest.Source{{Name: "policies", Data: []byte(text)}})
}

func (o *Options) logger() *slog.Logger {
	if o.Log != nil {
		return o.Log
	}
	return slog.Default()
}
