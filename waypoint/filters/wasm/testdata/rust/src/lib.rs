//! A test plugin. The x-do request header lists its actions as words with colon-separated arguments.
//! build.sh compiles it to ../plugin.wasm.

use proxy_wasm::traits::{Context, HttpContext, RootContext};
use proxy_wasm::types::{Action, ContextType, LogLevel, MetricType};
use std::time::Duration;

proxy_wasm::main! {{
    proxy_wasm::set_log_level(LogLevel::Info);
    proxy_wasm::set_root_context(|_| Box::new(Root::default()));
}}

#[derive(Default)]
struct Root {
    greeting: String,
}

impl Context for Root {}

impl RootContext for Root {
    fn on_configure(&mut self, _: usize) -> bool {
        self.greeting = self
            .get_plugin_configuration()
            .map(|b| String::from_utf8_lossy(&b).into_owned())
            .unwrap_or_default();
        if self.greeting == "tick" {
            self.set_tick_period(Duration::from_millis(10));
        }
        self.greeting != "refuse"
    }

    fn on_tick(&mut self) {
        let n = match self.get_shared_data("ticks") {
            (Some(b), _) => b[0].wrapping_add(1),
            _ => 1,
        };
        let _ = self.set_shared_data("ticks", Some(&[n]), None);
    }

    fn create_http_context(&self, _: u32) -> Option<Box<dyn HttpContext>> {
        Some(Box::new(Request { greeting: self.greeting.clone(), ..Default::default() }))
    }

    fn get_type(&self) -> Option<ContextType> {
        Some(ContextType::HttpContext)
    }
}

#[derive(Default)]
struct Request {
    greeting: String,
    todo: Vec<String>,
    pieces: usize,
}

impl Request {
    fn does(&self, what: &str) -> bool {
        self.todo.iter().any(|t| t == what)
    }

    fn call(&self, path: &str) {
        let headers = vec![(":method", "POST"), (":path", path), (":authority", "service"), ("x-sent", "yes")];
        match self.dispatch_http_call("service", headers, Some(b"question"), vec![], Duration::from_secs(2)) {
            Ok(_) => {}
            Err(status) => self.add_http_request_header("x-call", &format!("{:?}", status)),
        }
    }
}

impl Context for Request {
    fn on_http_call_response(&mut self, _: u32, headers: usize, body_size: usize, _: usize) {
        let status = self.get_http_call_response_header(":status").unwrap_or_default();
        let body = self.get_http_call_response_body(0, body_size).unwrap_or_default();
        if headers == 0 || status != "200" {
            let why = self.get_http_call_response_header("x-why").unwrap_or_default();
            self.send_http_response(403, vec![("x-why", &why)], Some(&body));
            return;
        }
        self.add_http_request_header("x-answer", String::from_utf8_lossy(&body).trim());
        self.resume_http_request();
    }
}

impl HttpContext for Request {
    fn on_http_request_headers(&mut self, _: usize, _: bool) -> Action {
        self.todo = self
            .get_http_request_header("x-do")
            .unwrap_or_default()
            .split(' ')
            .map(str::to_string)
            .collect();
        for word in self.todo.clone() {
            let (what, rest) = word.split_once(':').unwrap_or((word.as_str(), ""));
            match what {
                "greet" => self.add_http_request_header("x-greeting", &self.greeting),
                "add" => {
                    self.add_http_request_header("x-a", "added");
                }
                "replace" => self.set_http_request_header("x-a", Some("replaced")),
                "remove" => self.set_http_request_header("x-a", None),
                "pairs" => {
                    let mut all = self.get_http_request_headers();
                    all.retain(|(name, _)| name != "x-a");
                    all.push(("x-number".into(), "one".into()));
                    self.set_http_request_headers(all.iter().map(|(n, v)| (n.as_str(), v.as_str())).collect());
                }
                "path" => self.set_http_request_header(":path", Some(rest)),
                "missing" => {
                    let there = self.get_http_request_header("x-missing").is_some();
                    self.add_http_request_header("x-there", &there.to_string());
                }
                "deny" => {
                    self.send_http_response(403, vec![("x-by", "plugin"), ("x-by", "twice")], Some(b"no\n"));
                    return Action::Pause;
                }
                "property" => {
                    let path = rest.split('.').collect();
                    let value = match self.get_property(path) {
                        Some(b) if rest.ends_with("port") || rest.ends_with("size") || rest.ends_with("code") => {
                            b.iter().rev().fold(0u64, |n, b| n << 8 | u64::from(*b)).to_string()
                        }
                        Some(b) => String::from_utf8_lossy(&b).into_owned(),
                        None => "none".into(),
                    };
                    self.add_http_request_header("x-property", &value);
                }
                "set" => {
                    self.set_property(vec!["mine"], Some(rest.as_bytes()));
                }
                "count" => {
                    let counter = proxy_wasm::hostcalls::define_metric(MetricType::Counter, "plugin_requests").unwrap();
                    proxy_wasm::hostcalls::increment_metric(counter, 2).unwrap();
                    let n = proxy_wasm::hostcalls::get_metric(counter).unwrap();
                    self.add_http_request_header("x-count", &(n % 2).to_string());
                    let gauge = proxy_wasm::hostcalls::define_metric(MetricType::Gauge, "plugin_level").unwrap();
                    proxy_wasm::hostcalls::record_metric(gauge, 7).unwrap();
                }
                "share" => {
                    let _ = self.set_shared_data("k", Some(rest.as_bytes()), None);
                    let (value, cas) = self.get_shared_data("k");
                    let wrong = self.set_shared_data("k", Some(b"x"), cas.map(|c| c + 1));
                    let text = String::from_utf8_lossy(&value.unwrap_or_default()).into_owned();
                    self.add_http_request_header("x-shared", &format!("{} {:?}", text, wrong));
                }
                "ticks" => {
                    let there = self.get_shared_data("ticks").0.is_some();
                    self.add_http_request_header("x-ticks", &there.to_string());
                }
                "log" => log(rest),
                "call" => {
                    self.call(rest);
                    return Action::Pause;
                }
                "panic" => panic!("as asked"),
                "loop" => {
                    let mut n = 1u64;
                    while std::hint::black_box(n) != 0 {
                        n |= 1;
                    }
                }
                "grow" => {
                    let mut all: Vec<Vec<u8>> = vec![];
                    loop {
                        all.push(vec![1; 1 << 20]);
                    }
                }
                "unknown" => {
                    let _ = proxy_wasm::hostcalls::call_foreign_function("no_such_function", None);
                }
                _ => {}
            }
        }
        Action::Continue
    }

    fn on_http_request_body(&mut self, size: usize, end: bool) -> Action {
        if self.does("request-body") {
            if !end {
                return Action::Pause;
            }
            let body = self.get_http_request_body(0, size).unwrap_or_default();
            self.set_http_request_body(0, size, &body.to_ascii_uppercase());
        }
        if self.does("body-denied") {
            self.send_http_response(413, vec![], Some(b"too much"));
            return Action::Pause;
        }
        Action::Continue
    }

    fn on_http_response_headers(&mut self, _: usize, _: bool) -> Action {
        if self.does("response") {
            self.add_http_response_header("x-from", "plugin");
            self.set_http_response_header("x-pod", None);
        }
        if self.does("greeting") {
            self.add_http_response_header("x-greeting", &self.greeting);
        }
        if self.does("status") {
            self.set_http_response_header(":status", Some("202"));
        }
        if self.does("response-body") || self.does("response-pieces") {
            self.set_http_response_header("content-length", None);
        }
        if self.does("mine") {
            let mine = self.get_property(vec!["mine"]).unwrap_or_default();
            self.add_http_response_header("x-mine", &String::from_utf8_lossy(&mine));
        }
        if self.does("response-panic") {
            panic!("as asked");
        }
        if self.does("response-denied") {
            self.send_http_response(502, vec![("x-by", "plugin")], Some(b"not good"));
            return Action::Pause;
        }
        Action::Continue
    }

    fn on_http_response_body(&mut self, size: usize, end: bool) -> Action {
        if self.does("response-body") {
            if !end {
                return Action::Pause;
            }
            let body = self.get_http_response_body(0, size).unwrap_or_default();
            self.set_http_response_body(0, size, format!("<{}>", String::from_utf8_lossy(&body)).as_bytes());
        }
        if self.does("trailer") && end {
            self.add_http_response_trailer("x-size", &size.to_string());
        }
        if self.does("response-pieces") {
            self.pieces += size;
            if end {
                self.set_http_response_body(size, 0, format!(" {} bytes", self.pieces).as_bytes());
            }
        }
        Action::Continue
    }

    fn on_log(&mut self) {
        if self.does("logged") {
            let code = self.get_property(vec!["response", "code"]).map_or(0, |b| u16::from_le_bytes([b[0], b[1]]));
            let path = self.get_http_request_header(":path").unwrap_or_default();
            log(&format!("{} answered with {}", path, code));
        }
    }
}

fn log(text: &str) {
    proxy_wasm::hostcalls::log(LogLevel::Warn, text).unwrap();
}
