# `make lint` runs this once for each module. Paths are relative to this file's directory.
version: "2"
run:
  allow-serial-runners: true # a second run on this machine waits rather than fails
  timeout: 1h # CI lints only with the CPU time that the tests leave
linters:
  enable:
    - bodyclose
    - copyloopvar
    - depguard
    - errorlint
    - gocritic
    - lll
    - misspell
    - nilerr
    - revive
    - unconvert
    - unparam
    - usestdlibvars
  settings:
    errcheck:
      exclude-functions:
        - fmt.Fprint
        - fmt.Fprintf
        - fmt.Fprintln
    gocritic:
      disabled-checks:
        - ifElseChain # unrelated conditions do not belong in a switch
        - singleCaseSwitch
    staticcheck:
      checks:
        - all
        - -ST1000 # the golangci-lint defaults, up to ST1022; revive checks doc comments
        - -ST1003
        - -ST1016
        - -ST1020
        - -ST1021
        - -ST1022
        - -QF1008 # b.Conn.Reset is clearer when the outer type has its own methods
    lll:
      line-length: 120
      tab-width: 4
    misspell:
      locale: US
      ignore-rules: [cancelled] # it is in public names and in gRPC
      mode: restricted # comments only; identifiers and strings follow protocol and xDS spelling
    revive:
      rules:
        - name: exported
          arguments: [disableStutteringCheck]
        - name: package-comments
        - name: line-length-limit # lll exempts lines with a string; wrap those after the message
          arguments: [160]
    depguard:
      # Imports go in one direction: cmd -> extend/program -> internal/cli ->
      # internal/tools -> waypoint -> (authz, xdsclient, telemetry, extend).
      # A file pattern ending in /** covers the directory and everything below it.
      rules:
        authz:
          files: ["${base-path}/authz/**"]
          list-mode: lax
          allow:
            - github.com/gowaypoint/gowaypoint/authz
            - github.com/gowaypoint/gowaypoint/internal/shared/findingid
            - github.com/gowaypoint/gowaypoint/internal/shared/httpsyntax
            - github.com/gowaypoint/gowaypoint/internal/shared/istioname
            - github.com/gowaypoint/gowaypoint/internal/shared/lazyregexp
            - github.com/gowaypoint/gowaypoint/internal/shared/plural
            - github.com/gowaypoint/gowaypoint/internal/shared/proxysetting
            - github.com/gowaypoint/gowaypoint/internal/shared/readingcache
            - github.com/gowaypoint/gowaypoint/internal/shared/redact
            - github.com/gowaypoint/gowaypoint/internal/testutil
          deny:
            - pkg: github.com/gowaypoint/gowaypoint
              desc: authz is a library and must not import the proxy
        policy: # all of authz except the server guards and the tests, which run servers
          files: ["${base-path}/authz/**", "!${base-path}/authz/{httpauthz,grpcauthz,authztest,internal/guard}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: google.golang.org/grpc
              desc: authz must not do I/O
            - pkg: net/http
              desc: authz must not do I/O
        xdsclient:
          files: ["${base-path}/xdsclient/**"]
          list-mode: lax
          allow:
            - github.com/gowaypoint/gowaypoint/xdsclient
            - github.com/gowaypoint/gowaypoint/internal/shared/istioname
            - github.com/gowaypoint/gowaypoint/internal/shared/pacing
            - github.com/gowaypoint/gowaypoint/internal/testutil
          deny:
            - pkg: github.com/gowaypoint/gowaypoint
              desc: xdsclient must not import the proxy, policy or telemetry packages
        telemetry:
          files: ["${base-path}/telemetry/**"]
          list-mode: lax
          allow:
            - github.com/gowaypoint/gowaypoint/telemetry
            - github.com/gowaypoint/gowaypoint/authz/x/xdsmatch
            - github.com/gowaypoint/gowaypoint/internal/shared/configwarning
            - github.com/gowaypoint/gowaypoint/internal/shared/istioname
            - github.com/gowaypoint/gowaypoint/internal/shared/pacing
            - github.com/gowaypoint/gowaypoint/internal/shared/redact
            - github.com/gowaypoint/gowaypoint/internal/testutil
          deny:
            - pkg: github.com/gowaypoint/gowaypoint
              desc: telemetry must get all of its input from a Record
        methods: # see waypoint/admin/ui.go
          files: ["${base-path}/{authz,cmd,extend,internal,telemetry,waypoint,xdsclient}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: text/template
              desc: the linker would keep every method of every type, which adds 8 MB
            - pkg: html/template
              desc: the linker would keep every method of every type, which adds 8 MB
        waypoint:
          files: ["${base-path}/waypoint/**"]
          list-mode: lax
          deny:
            - pkg: github.com/gowaypoint/gowaypoint/cmd
              desc: command packages must not be imported
            - pkg: github.com/gowaypoint/gowaypoint/extend/program
              desc: command packages must not be imported
            - pkg: github.com/gowaypoint/gowaypoint/internal/cli
              desc: command packages must not be imported
            - pkg: github.com/gowaypoint/gowaypoint/internal/conformance
              desc: command packages must not be imported
            - pkg: github.com/gowaypoint/gowaypoint/internal/kube
              desc: command packages must not be imported
            - pkg: github.com/gowaypoint/gowaypoint/charts
              desc: packaging code must not be imported
        tools: # the proxy, the library and conformance must work without them
          files: ["${base-path}/**", "!${base-path}/{internal/tools,internal/cli,e2e}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: github.com/gowaypoint/gowaypoint/internal/tools
              desc: only the command line may import the optional tools
        model:
          files: ["${base-path}/{waypoint,xdsclient,telemetry,extend}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: github.com/gowaypoint/gowaypoint/authz/x/model
              desc: the proxy follows its xDS, and must not depend on a model of the mesh
        filters:
          files: ["${base-path}/waypoint/{filter,filters}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: github.com/gowaypoint/gowaypoint/waypoint/wire/h2
              desc: filters must not depend on a codec
        extend:
          files: ["${base-path}/extend/*.go"]
          list-mode: lax
          deny:
            - pkg: github.com/gowaypoint/gowaypoint
              desc: extensions must not import the proxy's internals
        datapath:
          files:
            - "${base-path}/waypoint/{wire,exchange,tcpproxy,cluster}/**"
            - "!$test"
          list-mode: lax
          deny:
            - pkg: golang.org/x/net/http2$
              desc: the data path uses its own HTTP/2 implementation (waypoint/wire/h2)
        messages:
          files: ["${base-path}/waypoint/wire/{header,message}/**", "!$test"]
          list-mode: lax
          deny:
            - pkg: net/http
              desc: the data path does not use net/http message types
        product:
          files: ["${base-path}/**", "!${base-path}/e2e/**"]
          list-mode: lax
          deny:
            - pkg: istio.io/istio
              desc: only e2e may import Istio
            - pkg: k8s.io
              desc: only e2e may import Kubernetes
  exclusions:
    generated: strict
    rules:
      - linters: [errorlint]
        source: '[!=]= io\.EOF\b'
        # io.Reader returns io.EOF unwrapped. A message.ResetError may wrap the io.EOF of a lost connection,
        # so errors.Is would treat a truncated body as complete.
      - linters: [staticcheck]
        text: 'SA1019: .*envoyproxy/go-control-plane/'
        # A control plane may still send a deprecated field, and it must not be ignored silently.
      - linters: [staticcheck]
        path: '(_test\.go$|^e2e/)'
        text: 'SA1019: .*golang\.org/x/net/http2\.'
        # waypoint/wire/h2 is tested against this implementation. net/http cannot send CONNECT on a
        # caller's connection.
      - linters: [usestdlibvars]
        path: '^(authz|waypoint/wire/(h1|h2|hbone)|internal/tools/(policy|demo/node))/'
        text: 'http\.Method'
        # Code that uses message.Head or authz.Request does not import net/http, so it spells out
        # methods.
      - linters: [gocritic]
        path: '_test\.go$'
        text: 'mapKey: suspicious whitespace'
        # Tables of trimmed items.
      - linters: [staticcheck]
        text: ST1005
        source: '"(Gateway|Pod|Service|Namespace) '
        # Kubernetes kinds are proper nouns.
      - linters: [lll]
        source: '["`]|//nolint|: [{\[]|kubectl get |ExtensionProvider_'
        # String literals, the YAML and commands inside them, and Istio's type names cannot be wrapped.
      - linters: [lll]
        path: '(example_test|lua/.*_test|bench/load/wrk)\.go$'
        # Expected output and Lua scripts.
      - linters: [revive]
        text: line-length-limit
        source: '`others:"|"n": "|^- \{'
        # Struct tags, a key, and YAML inside a literal.
      - linters: [revive]
        text: line-length-limit
        path: '_test\.go$'
        # Tables of inputs and expected output.
issues:
  max-same-issues: 0 # report all of them, so that one run is enough
formatters:
  enable:
    - gofmt
