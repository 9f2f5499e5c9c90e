//! Tests against a real kernel and a neighbour, in temporary network namespaces.

use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use nix::sched::{CloneFlags, unshare};
use pgha_address::{AddressChange, Error, LIFETIME, VirtualAddress, rights};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const STALE_MAC: &str = "02:00:00:00:00:01";

/// Another host on the link. Its namespace lives as long as its process, which exits with this one.
struct Neighbour(Child);

impl Neighbour {
    fn start() -> anyhow::Result<Self> {
        let script = "echo ready; exec cat";
        let mut child = Command::new("unshare")
            .args(["--net", "sh", "-c", script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let output = child.stdout.take().context("its output")?;
        BufReader::new(output).read_line(&mut String::new())?;
        Ok(Self(child))
    }

    fn ip(&self, arguments: &str) -> anyhow::Result<String> {
        let pid = self.0.id();
        run(&format!("nsenter --target {pid} --net ip {arguments}"))
    }
}

impl Drop for Neighbour {
    fn drop(&mut self) {
        let _gone = self.0.kill();
        let _status = self.0.wait();
    }
}

fn run(line: &str) -> anyhow::Result<String> {
    let mut words = line.split(' ');
    let output = Command::new(words.next().unwrap_or_default())
        .args(words)
        .output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{line}`: {stderr}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Runs a test on a thread with a network of its own, which has `eth0` with a neighbour. Needs
/// root.
fn in_network_namespace(
    test: &str,
    body: impl AsyncFnOnce(&Neighbour) -> anyhow::Result<()> + Send + 'static,
) -> anyhow::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        let mut terminal = std::io::stderr();
        writeln!(terminal, "SKIPPED {test}: network namespaces need root")?;
        return Ok(());
    }
    let inside = move || {
        unshare(CloneFlags::CLONE_NEWNET)?;
        let neighbour = Neighbour::start()?;
        let pid = neighbour.0.id();
        run(&format!(
            "ip link add eth0 type veth peer name eth0 netns {pid}"
        ))?;
        for address in ["10.9.0.1/24", "fd00::1/64"] {
            run(&format!("ip addr add {address} dev eth0"))?;
        }
        run("ip link set eth0 up")?;
        for address in ["10.9.0.2/24", "fd00::2/64"] {
            neighbour.ip(&format!("addr add {address} dev eth0"))?;
        }
        neighbour.ip("link set eth0 up")?;
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime.enable_all().build()?.block_on(body(&neighbour))
    };
    let ended = std::thread::spawn(inside).join();
    ended.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn address(text: &str, interface: Option<&str>) -> anyhow::Result<VirtualAddress> {
    let interface = interface.map(str::to_owned);
    Ok(VirtualAddress::new(text.parse()?, interface)?)
}

fn is_here(ip: &str) -> anyhow::Result<bool> {
    Ok(run("ip addr show dev eth0")?.contains(&format!(" {ip}/")))
}

async fn wait_until(
    what: &str,
    condition: impl Fn() -> anyhow::Result<bool>,
) -> anyhow::Result<()> {
    let began = Instant::now();
    while !condition()? {
        ensure!(began.elapsed() < Duration::from_secs(10), "{what}");
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

#[test]
fn neighbours_learn_where_an_address_is() -> anyhow::Result<()> {
    in_network_namespace("neighbours_learn_where_an_address_is", async |neighbour| {
        let link = run("ip -brief link show dev eth0")?;
        let mac = link.split_whitespace().nth(2).context("a MAC address")?;
        for (text, ip) in [("10.9.0.9/24", "10.9.0.9"), ("fd00::9/64", "fd00::9")] {
            neighbour.ip(&format!(
                "neigh replace {ip} lladdr {STALE_MAC} dev eth0 nud stale"
            ))?;
            let mut held = address(text, None)?;
            assert_eq!(
                held.hold().await?,
                AddressChange::Acquired("eth0".to_owned())
            );
            // Duplicate address detection would keep it silent for a second.
            let shown = run(&format!("ip addr show dev eth0 to {ip}"))?;
            assert!(!shown.contains("tentative"), "{shown}");
            let began = Instant::now();
            let learned = format!("{ip} dev eth0 lladdr {mac}");
            // The link may have come up after the first announcement.
            while !neighbour.ip("neigh show")?.contains(&learned) {
                ensure!(
                    began.elapsed() < LIFETIME,
                    "{}",
                    neighbour.ip("neigh show")?
                );
                assert_eq!(held.hold().await?, AddressChange::None);
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            assert_eq!(held.release().await?, AddressChange::Released);
            assert!(!is_here(ip)?);
            assert_eq!(held.release().await?, AddressChange::None);
        }
        Ok(())
    })
}

#[test]
fn the_kernel_drops_what_is_not_extended() -> anyhow::Result<()> {
    in_network_namespace("the_kernel_drops_what_is_not_extended", async |_| {
        let mut both = [address("10.9.0.9/24", None)?, address("fd00::9/64", None)?];
        let began = Instant::now();
        // Renew beyond the lifetime set by the first call.
        while began.elapsed() < LIFETIME + Duration::from_secs(1) {
            for held in &mut both {
                held.hold().await?;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let left = Instant::now();
        assert!(is_here("10.9.0.9")? && is_here("fd00::9")?);
        wait_until("the kernel drops both", || {
            Ok(!is_here("10.9.0.9")? && !is_here("fd00::9")?)
        })
        .await?;
        let after = left.elapsed();
        assert!(after < LIFETIME + Duration::from_millis(1500), "{after:?}");
        // The host's own address and route are what they were.
        assert!(run("ip route")?.contains("10.9.0.0/24"));
        assert!(run("ip -6 route")?.contains("fd00::/64 dev eth0 proto kernel metric 256 pref"));
        // A holder that was stalled has to announce the address again.
        assert_eq!(
            both[0].hold().await?,
            AddressChange::Acquired("eth0".to_owned())
        );
        Ok(())
    })
}

#[test]
fn an_address_of_the_administrator_stays() -> anyhow::Result<()> {
    in_network_namespace("an_address_of_the_administrator_stays", async |_| {
        for (text, ip) in [("10.9.0.9/24", "10.9.0.9"), ("fd00::9/64", "fd00::9")] {
            let mut held = address(text, None)?;
            held.hold().await?;
            // This includes an address that is made permanent while pgha holds it.
            let prefix = if ip.contains(':') { 128 } else { 32 };
            run(&format!("ip addr change {ip}/{prefix} dev eth0"))?;
            let began = Instant::now();
            let refusal = loop {
                match held.hold().await {
                    Ok(_) => tokio::time::sleep(POLL_INTERVAL).await,
                    Err(refusal) => break refusal,
                }
                ensure!(began.elapsed() < LIFETIME, "{ip} is still extended");
            };
            assert!(matches!(refusal, Error::Foreign { .. }), "{refusal:?}");
            held.release().await?;
            let shown = run(&format!("ip addr show dev eth0 to {ip}"))?;
            assert!(shown.contains("valid_lft forever"), "{shown}");
        }
        Ok(())
    })
}

#[test]
fn the_interface_is_found_by_its_network_or_its_name() -> anyhow::Result<()> {
    let test = "the_interface_is_found_by_its_network_or_its_name";
    in_network_namespace(test, async |_| {
        let elsewhere = address("10.8.0.9/24", None)?.hold().await;
        assert!(matches!(elsewhere, Err(Error::NoInterface(_))));
        let mut named = address("10.8.0.9/24", Some("eth0"))?;
        assert_eq!(
            named.hold().await?,
            AddressChange::Acquired("eth0".to_owned())
        );
        let unknown = address("10.9.0.9/24", Some("eth7"))?.hold().await;
        assert!(matches!(unknown, Err(Error::UnknownInterface(_))));
        let loopback = address("10.9.0.9/24", Some("lo"))?.hold().await;
        assert!(matches!(loopback, Err(Error::NotEthernet(_))));
        run("ip link add eth1 type veth peer name eth2")?;
        run("ip addr add 10.9.0.3/24 dev eth1")?;
        let two = address("10.9.0.9/24", None)?.hold().await;
        let text = two.expect_err("two interfaces").to_string();
        assert!(text.contains("eth0, eth1"), "{text}");
        Ok(())
    })
}

/// Capabilities belong to a thread, so this changes no other test.
#[test]
fn programs_inherit_the_rights_only_when_they_are_passed_on() -> anyhow::Result<()> {
    let test = "programs_inherit_the_rights_only_when_they_are_passed_on";
    in_network_namespace(test, async |_| {
        let inherited = || {
            let status = run("cat /proc/self/status")?;
            let line = status.lines().find_map(|line| line.strip_prefix("CapAmb:"));
            anyhow::Ok(u64::from_str_radix(line.context("no CapAmb")?.trim(), 16)?)
        };
        assert!(rights::has_capabilities());
        rights::enable_inheritance()?;
        // CAP_NET_ADMIN and CAP_NET_RAW.
        assert_eq!(inherited()?, 1 << 12 | 1 << 13);
        rights::disable_inheritance()?;
        assert_eq!(inherited()?, 0);
        assert!(rights::has_capabilities());
        Ok(())
    })
}
