//! Runs real proxies on the loopback address, with the settings of the guide.
#![cfg(target_os = "linux")]
#![allow(clippy::unwrap_used, reason = "only tests use this")]

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::sleep;

const GUIDE: &str = include_str!("../../../docs/guide/src/proxies.md");
/// The addresses in the guide.
const FRONT: &str = "10.0.0.1:9000";
const BACK: &str = "127.0.0.1:8080";

/// Only turns a hang into a failure.
pub const PATIENCE: Duration = Duration::from_secs(30);

/// Which proxy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Has a connection to the node for each stream.
    Nginx,
    /// Has one for each client.
    Haproxy,
    /// Has one for all clients, with `http-reuse always`.
    PoolingHaproxy,
    /// Has one for all clients.
    Traefik,
}

impl Kind {
    /// Every kind.
    pub const ALL: [Self; 4] = [Self::Nginx, Self::Haproxy, Self::PoolingHaproxy, Self::Traefik];

    /// Where it is installed. Panics if it is not.
    fn program(self) -> PathBuf {
        let name = match self {
            Self::Nginx => "nginx",
            Self::Haproxy | Self::PoolingHaproxy => "haproxy",
            Self::Traefik => "traefik",
        };
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = env::split_paths(&path).chain(["/usr/sbin".into()]);
        let found = folders.map(|folder| folder.join(name)).find(|file| file.is_file());
        found.unwrap_or_else(|| panic!("install {name}"))
    }
}

/// A port that the system gives to nobody else. It refuses connections until a server listens on it.
#[derive(Debug)]
pub struct Port(TcpSocket);

impl Port {
    /// Reserves a free one.
    pub fn reserve() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_reuseaddr(true).unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        Self(socket)
    }

    /// As `host:port`.
    pub fn address(&self) -> String {
        self.0.local_addr().unwrap().to_string()
    }
}

/// A proxy for one node. It ends when this is dropped.
#[derive(Debug)]
pub struct Proxy {
    /// Where the proxy listens.
    pub front: Port,
    /// Where the node has to listen.
    pub back: Port,
    kind: Kind,
    folder: tempfile::TempDir,
    process: Option<Child>,
    reloads: usize,
}

impl Proxy {
    /// Returns when it is ready.
    pub async fn start(kind: Kind) -> Self {
        let (front, back) = (Port::reserve(), Port::reserve());
        let folder = tempfile::tempdir().unwrap();
        let mut proxy = Self { front, back, kind, folder, process: None, reloads: 0 };
        let log = fs::File::create(proxy.folder.path().join("log")).unwrap();
        let mut command = Command::new(kind.program());
        command.args(proxy.configure().split(' ')).current_dir(proxy.folder.path());
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        proxy.process = Some(command.spawn().unwrap());
        proxy.loaded().await;
        proxy
    }

    /// Returns when the new configuration is in use. Traefik keeps its connections; the others start new workers.
    pub async fn reload(&mut self) {
        self.reloads += 1;
        match self.kind {
            Kind::Nginx => self.signal("HUP"),
            Kind::Haproxy | Kind::PoolingHaproxy => self.signal("USR2"),
            Kind::Traefik => drop(self.configure()),
        }
        self.loaded().await;
    }

    /// Waits until the workers from before all reloads have ended, as they do when their last stream has.
    pub async fn drained(&self) {
        let is_drained =
            async || self.kind == Kind::Traefik || self.logged("exited with code 0") >= self.reloads;
        self.wait_until("old workers end", is_drained).await;
    }

    /// Writes the files, and returns the arguments. What is added to the guide keeps the proxy small and in its folder.
    fn configure(&self) -> &'static str {
        let write = |name: &str, text: String| {
            fs::write(self.folder.path().join("new"), text).unwrap();
            fs::rename(self.folder.path().join("new"), self.folder.path().join(name)).unwrap();
        };
        match self.kind {
            Kind::Nginx => {
                let [server] = self.settings("nginx");
                let paths = ["client_body", "fastcgi", "proxy", "scgi", "uwsgi"]
                    .map(|of| format!("{of}_temp_path temp;"))
                    .concat();
                let main = "daemon off; pid pid; error_log stderr info; events {}";
                write("nginx.conf", format!("{main} http {{ access_log off; {paths} {server} }}"));
                "-p . -c nginx.conf"
            }
            Kind::Haproxy | Kind::PoolingHaproxy => {
                let [listen] = self.settings("haproxy");
                let reuse = if self.kind == Kind::Haproxy { "" } else { " http-reuse always\n" };
                // haproxy reserves two files for each connection, and macOS allows 256.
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

    /// The blocks of the guide in this language, with the addresses of this proxy.
    fn settings<const N: usize>(&self, language: &str) -> [String; N] {
        let blocks: Vec<_> = GUIDE.split("```").filter_map(|block| block.strip_prefix(language)).collect();
        assert!(
            [FRONT, BACK].iter().all(|address| blocks.concat().contains(address)),
            "the guide has other addresses"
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

    /// For a moment after it has loaded its configuration, haproxy still ignores the signal to reload.
    fn catches_usr2(&self) -> bool {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.process.as_ref().unwrap().id())).unwrap();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:")).unwrap();
        u64::from_str_radix(caught.trim(), 16).unwrap() & 0x800 != 0
    }

    async fn probe(&self) -> std::io::Result<String> {
        let (mut stream, mut response) = (TcpStream::connect(self.front.address()).await?, String::new());
        stream.write_all(format!("GET /configuration/{} HTTP/1.0\r\n\r\n", self.reloads).as_bytes()).await?;
        stream.read_to_string(&mut response).await?;
        Ok(response)
    }

    async fn wait_until(&self, what: &str, holds: impl AsyncFn() -> bool) {
        let start = Instant::now();
        while !holds().await {
            assert!(start.elapsed() < PATIENCE, "{:?}: waited in vain until {what}", self.kind);
            sleep(Duration::from_millis(20)).await;
        }
    }

    fn log(&self) -> String {
        fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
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
        // A master has to end its workers, and may miss a signal while it loads its configuration.
        while self.process.as_mut().is_some_and(|process| matches!(process.try_wait(), Ok(None))) {
            self.signal(if self.kind == Kind::Traefik { "KILL" } else { "TERM" });
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Reloads all these proxies every 10 s, for two minutes.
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
