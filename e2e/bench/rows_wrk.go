package bench

import (
	"context"
	"errors"
	"net/netip"
	"os"

	"github.com/gowaypoint/gowaypoint/e2e/bench/backend"
	"github.com/gowaypoint/gowaypoint/e2e/bench/load"
	"github.com/gowaypoint/gowaypoint/e2e/internal/ztunnel"
)

// wrkRows are loaded by wrk. With a real ztunnel in the variable GOWAYPOINT_LAB_ZTUNNEL, and as root, that is what carries its connections.
func wrkRows() []Row {
	return []Row{{
		Name: "wrk", Description: "wrk -t4 -c200, with one HBONE tunnel per connection", run: runWrk,
	}}
}

func runWrk(ctx context.Context, s *measurement) error {
	path, err := load.FindWrk()
	if errors.Is(err, load.ErrNoWrk) {
		return &SkipError{Row: s.sample.Row, Subject: s.sample.Subject, Reason: err.Error()}
	}
	if err != nil {
		return err
	}
	wrk := load.Wrk{Path: path, Threads: 4, Conns: 200, Host: s.target.Host, MinBodyLength: backend.BodyLength}
	if binary := os.Getenv(ztunnel.BinaryEnvVar); binary != "" {
		service, err := netip.ParseAddrPort(s.target.Authority)
		if err != nil {
			return err
		}
		client, err := ztunnel.NewClient(ctx, binary, s.lab.ca, service, s.target.Addr)
		if err != nil {
			return err
		}
		defer client.Close()
		wrk.URL, wrk.InNamespace = "http://"+s.target.Authority+"/", client.Do
		r, err := wrk.Run(ctx, s.window())
		return s.recordResult(r, err)
	}
	entry, err := load.NewForwarder(netip.AddrPortFrom(s.lab.hostAddr(1), 0).String(), s.target)
	if err != nil {
		return err
	}
	defer entry.Close()
	wrk.URL = "http://" + entry.Addr() + "/"
	r, err := wrk.Run(ctx, s.window())
	return errors.Join(s.recordResult(r, err), entry.Err())
}
