//! Runs real proxies on the loopback address, using the configurations from the guide.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

const GUIDE: &str = include_str!("../../../docs/guide/src/operations.md");
/// The addresses that the guide's configurations use.
const FRONT: &str = "10.0.0.1:9000";
const BACK: &str = "127.0.0.1:8080";

/// A generous timeout, whose only purpose is to turn a hang into a failure.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// The proxy software to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// nginx, which opens one connection to the node per stream.
    Nginx,
    /// haproxy, which opens one connection to the node per client.
    Haproxy,
    /// haproxy with `http-reuse always`, which shares one connection among all clients.
    PoolingHaproxy,
    /// Traefik, which shares one connection among all clients.
    Traefik,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Nginx, Self::Haproxy, Self::PoolingHaproxy, Self::Traefik];

    /// Returns the path of the proxy's executable. Panics if it is not installed.
    fn program(self) -> PathBuf {
        let name = match self {
            Self::Nginx => "nginx",
            Self::Haproxy | Self::PoolingHaproxy => "haproxy",
            Self::Traefik => "traefik",
        };

        let path = env::var_os("PATH").unwrap_or_default();
        let directories = env::split_paths(&path).chain(["/usr/sbin".into()]);
        let found = directories.map(|directory| directory.join(name)).find(|file| file.is_file());
        found.unwrap_or_else(|| panic!("install {name}"))
    }
}

/// A reserved port that the OS will not assign to anyone else. It refuses connections until a server listens
/// on it.
#[derive(Debug)]
pub struct Port(TcpSocket);

impl Port {
    /// Reserves a free port.
    pub fn reserve() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    /// Returns the address as `host:port`.
    pub fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}

/// A proxy in front of one node. The process is stopped on drop.
#[derive(Debug)]
pub struct Proxy {
    /// The port that the proxy listens on.
    pub front: Port,
    /// The port that the node must listen on.
    pub back: Port,
    kind: Kind,
    directory: tempfile::TempDir,
    process: Option<Child>,
    reloads: usize,
}

impl Proxy {
    /// Starts a proxy and waits until it is ready.
    pub async fn start(kind: Kind) -> Self {
        let front = Port::reserve();
        let back = Port::reserve();
        let directory = tempfile::tempdir().unwrap();
        let mut proxy = Self { front, back, kind, directory, process: None, reloads: 0 };

        let log = fs::File::create(proxy.directory.path().join("log")).unwrap();
        let mut command = Command::new(kind.program());
        command.args(proxy.configure().split(' ')).current_dir(proxy.directory.path());
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        proxy.process = Some(command.spawn().unwrap());

        proxy.loaded().await;
        proxy
    }

    /// Reloads the proxy and waits until the new configuration is in use. Traefik keeps its connections; the
    /// others start new workers.
    pub async fn reload(&mut self) {
        self.reloads += 1;
        match self.kind {
            Kind::Nginx => self.signal("HUP"),
            Kind::Haproxy | Kind::PoolingHaproxy => self.signal("USR2"),
            Kind::Traefik => drop(self.configure()),
        }
        self.loaded().await;
    }

    /// Waits until all workers from before the last reload have exited, which they do when their last stream
    /// ends.
    pub async fn drained(&self) {
        let is_drained =
            async || self.kind == Kind::Traefik || self.logged("exited with code 0") >= self.reloads;
        self.wait_until("the old workers exit", is_drained).await;
    }

    /// Writes the configuration files, and returns the command-line arguments. Beyond the guide's
    /// configuration, the files only contain settings that limit the proxy's resources and keep its files in
    /// its own directory.
    fn configure(&self) -> &'static str {
        let write = |name: &str, text: String| {
            fs::write(self.directory.path().join("new"), text).unwrap();
            fs::rename(self.directory.path().join("new"), self.directory.path().join(name)).unwrap();
        };

        match self.kind {
            Kind::Nginx => {
                let [server] = self.settings("nginx");
                let paths = ["client_body", "fastcgi", "proxy", "scgi", "uwsgi"]
                    .map(|name| format!("{name}_temp_path temp;"))
                    .concat();
                let main = "daemon off; pid pid; error_log stderr info; events {}";
                write("nginx.conf", format!("{main} http {{ access_log off; {paths} {server} }}"));
                "-p . -c nginx.conf"
            }
            Kind::Haproxy | Kind::PoolingHaproxy => {
                let [listen] = self.settings("haproxy");
                let reuse = if self.kind == Kind::Haproxy { "" } else { " http-reuse always\n" };
                // haproxy reserves two file descriptors per connection, and macOS allows only 256.
                write("haproxy.cfg", format!("global\n maxconn 100\n nbthread 1\n{listen}{reuse}"));
                "-W -db -f haproxy.cfg"
            }
            Kind::Traefik => {
                let [entry, routes] = self.settings("toml");
                let offline = "global = { checkNewVersion = false, sendAnonymousUsage = false }";
                let provider =
                    "providers = { providersThrottleDuration = '10ms', file.filename = 'routes.toml' }";
                write("traefik.toml", format!("{offline}\n{provider}\n{entry}"));
                let probe =
                    format!("rule = 'Path(`/configuration/{}`)'\nservice = 'noop@internal'", self.reloads);
                write("routes.toml", format!("{routes}[http.routers.probe]\n{probe}\n"));
                "--configfile=traefik.toml"
            }
        }
    }

    /// Returns the guide's code blocks in `language`, with this proxy's addresses substituted.
    fn settings<const N: usize>(&self, language: &str) -> [String; N] {
        let blocks: Vec<_> = GUIDE.split("```").filter_map(|block| block.strip_prefix(language)).collect();
        assert!(
            [FRONT, BACK].iter().all(|address| blocks.concat().contains(address)),
            "the guide no longer uses the expected addresses"
        );

        let blocks: [&str; N] = blocks.try_into().unwrap();
        blocks.map(|block| block.replace(BACK, &self.back.address()).replace(FRONT, &self.front.address()))
    }

    async fn loaded(&self) {
        let is_loaded = async || match self.kind {
            Kind::Nginx => {
                self.logged("start worker process ") > self.reloads
                    && self.logged("gracefully shutting down") >= self.reloads
            }
            Kind::Haproxy | Kind::PoolingHaproxy => {
                self.logged("Loading success") > self.reloads
                    && self.catches_usr2()
                    && self.logged("Proxy node stopped") >= self.reloads
            }
            Kind::Traefik => self.probe().await.is_ok_and(|response| response.starts_with("HTTP/1.0 418")),
        };
        self.wait_until("the configuration is loaded", is_loaded).await;
    }

    /// Returns whether haproxy handles the reload signal yet. It ignores the signal for a moment after
    /// loading its configuration.
    fn catches_usr2(&self) -> bool {
        /// The bit for `SIGUSR2` (signal 12) in the mask of caught signals.
        const SIGUSR2_BIT: u64 = 0x800;

        let status =
            fs::read_to_string(format!("/proc/{}/status", self.process.as_ref().unwrap().id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & SIGUSR2_BIT != 0
    }

    async fn probe(&self) -> std::io::Result<String> {
        let mut stream = TcpStream::connect(self.front.address()).await?;
        stream.write_all(format!("GET /configuration/{} HTTP/1.0\r\n\r\n", self.reloads).as_bytes()).await?;

        let mut response = String::new();
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    async fn wait_until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let start = Instant::now();
        while !holds().await {
            assert!(start.elapsed() < PATIENCE, "{:?}: timed out waiting until {what}", self.kind);
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.directory.path().join("log")).unwrap_or_default()
    }

    fn logged(&self, text: &str) -> usize {
        self.log().matches(text).count()
    }

    fn signal(&self, name: &str) {
        let kill = format!("kill -{name} {}", self.process.as_ref().unwrap().id());
        Command::new("sh").args(["-c", &kill]).status().unwrap();
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the log of {:?}:\n{}", self.kind, self.log());
        }

        // The master process must stop its own workers, and may miss a signal while it loads its
        // configuration, so keep signalling until it exits.
        while self.process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None))) {
            self.signal(if self.kind == Kind::Traefik { "KILL" } else { "TERM" });
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Reloads all of `proxies` every 10 s for two minutes.
pub async fn keep_reloading(proxies: &mut [Proxy]) {
    for _ in 0..12 {
        let round = sleep(Duration::from_secs(10));
        for proxy in &mut *proxies {
            proxy.reload().await;
        }
        round.await;
    }

    for proxy in proxies {
        proxy.drained().await;
    }
}
