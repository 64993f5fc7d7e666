package faults

import (
	"errors"
	"io"
	"net"
	"testing"
	"time"

	"github.com/gowaypoint/gowaypoint/internal/testutil"
)

// try makes trouble of one kind in one place, sends a client and tells what that got. When it returns the trouble is over, and everything works again.
type try func(t *testing.T, s *surroundings, fault string) outcome

// party is somebody whom the waypoint waits for.
type party struct {
	options
	places map[string]try
	// inTurn tells that trouble in one place would disturb the others.
	inTurn bool
}

// parties are those of cells.md.
var parties = map[string]party{
	"endpoint": {options: options{pods: []string{"pod", "asked", "limited", "long", "session"}}, places: map[string]try{
		"connection":    at("pod", "pod", "/", connecting),
		"response":      inTime,
		"response body": at("long", "long", "/long", within),
		"TCP session":   session,
	}},
	"endpoint outside of the mesh": {options: options{pods: []string{"bare", "asked-bare", "long-bare"}}, places: map[string]try{
		"connection":    at("bare", "bare", "/", connecting),
		"response":      at("asked-bare", "asked-bare", "/", answering),
		"response body": at("long-bare", "long-bare", "/long", within),
	}},
	"authorization service": {options: options{pods: []string{"asks-grpc", "authz-grpc", "asks-http", "authz-http"}}, places: map[string]try{
		"check over gRPC": at("authz-grpc", "asks-grpc", "/", answering),
		"check over HTTP": at("authz-http", "asks-http", "/", answering),
	}},
	"collector": {options: options{pods: []string{"traced-zipkin", "zipkin", "traced-otlp", "otlp", "logged", "log-service"}}, places: map[string]try{
		"spans, to Zipkin": reports("zipkin", "traced-zipkin"),
		"spans, over OTLP": reports("otlp", "traced-otlp"),
		"access logs":      reports("log-service", "logged"),
	}},
}

// at makes trouble with one pod while a client asks a service. Who refuses does so when the waypoint connects.
func at(pod, service, path string, when moment) try {
	return func(t *testing.T, s *surroundings, fault string) outcome {
		t.Helper()
		r := s.pods[pod]
		if fault == refused {
			testutil.NoError(t, r.begin(fault, connecting))
		} else {
			testutil.NoError(t, r.begin(fault, when))
		}
		o := ask(s.clients, service, path, patience)
		testutil.NoError(t, r.over())
		testutil.NoError(t, works(s.clients, service))
		return o
	}
}

// reports makes trouble with a collector while a service's requests are reported to it, a second after they were made.
func reports(pod, service string) try {
	return func(t *testing.T, s *surroundings, fault string) outcome {
		t.Helper()
		r := s.pods[pod]
		if fault == refused {
			testutil.NoError(t, r.begin(fault, connecting))
		} else {
			testutil.NoError(t, r.begin(fault, answering))
		}
		o := worst(s.clients, service, lasts)
		testutil.NoError(t, r.over())
		testutil.NoError(t, works(s.clients, service))
		return o
	}
}

// inTime is about answers. Whoever is silent has a service whose route gives two seconds for an answer.
func inTime(t *testing.T, s *surroundings, fault string) outcome {
	t.Helper()
	service := "asked"
	if fault == silence {
		service = "limited"
	}
	return at(service, service, "/", answering)(t, s, fault)
}

// session makes trouble in a TCP session that is open, or, where nobody listens, in one that is to be opened.
func session(t *testing.T, s *surroundings, fault string) outcome {
	t.Helper()
	r := s.pods["session"]
	if fault == refused {
		testutil.NoError(t, r.begin(fault, connecting))
	}
	c, err := s.clients.Connect(t.Context(), vip("session"))
	testutil.NoError(t, err)
	if fault != refused {
		if o := say(c, "hello"); o.gets != echoed {
			t.Errorf("before the trouble a client gets %s", o.gets)
		}
		testutil.NoError(t, r.begin(fault, answering))
	}
	o := say(c, "is anybody there?")
	_ = c.Close() // whatever came of it
	testutil.NoError(t, r.over())
	testutil.NoError(t, s.carriesSessions())
	return o
}

// carriesSessions waits until a TCP session works.
func (s *surroundings) carriesSessions() error {
	var gets string
	for began := time.Now(); time.Since(began) < soon; time.Sleep(50 * time.Millisecond) {
		c, err := s.clients.Connect(s.t.Context(), vip("session"))
		if err != nil {
			return err
		}
		gets = say(c, "hello").gets
		_ = c.Close() // whatever came of it
		if gets == echoed {
			return nil
		}
	}
	return errors.New("when all is well again, a session gets " + gets)
}

// say writes something into a session and waits for the echo.
func say(c net.Conn, text string) outcome {
	began, got := time.Now(), make(chan string, 1)
	go func() {
		_, err := io.WriteString(c, text)
		if err == nil {
			_, err = io.ReadFull(c, make([]byte, len(text)))
		}
		if err == nil {
			got <- echoed
		} else {
			got <- closed
		}
	}()
	select {
	case gets := <-got:
		return outcome{gets, time.Since(began)}
	case <-time.After(patience):
		return outcome{nothing, time.Since(began)}
	}
}
