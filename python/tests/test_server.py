"""Tests `Server` and `find_binary`. tests/onboarding/with.rs sets up the environment."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from kubernetes import client, config

import piecework
from piecework import PieceworkError, Server


def read_cluster_uid():
    config.load_kube_config()
    return client.CoreV1Api().read_namespace("kube-system").metadata.uid


def test_nested_servers_redirect_a_client_that_is_already_imported(tmp_path, monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "/production")
    monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "production")
    with Server(data_dir=tmp_path) as outer:
        assert os.environ["KUBECONFIG"] == str(outer.kubeconfig)
        assert "KUBERNETES_SERVICE_HOST" not in os.environ
        uid = read_cluster_uid()
        host = client.Configuration.get_default_copy().host
        with Server() as inner:
            assert inner.data_dir == outer.data_dir
            assert client.Configuration.get_default_copy().host != host
            assert read_cluster_uid() != uid
        assert client.Configuration.get_default_copy().host == host
        assert read_cluster_uid() == uid
    assert os.environ["KUBECONFIG"] == config.KUBE_CONFIG_DEFAULT_LOCATION == "/production"
    assert os.environ["KUBERNETES_SERVICE_HOST"] == "production"
    assert not list(tmp_path.glob("run-*"))
    with pytest.raises(PieceworkError, match="not running"):
        outer.run("get", "jobs")


def test_a_failed_start_gives_the_reason_and_leaves_nothing(tmp_path):
    with pytest.raises(PieceworkError, match="--no-such-flag"):
        Server("--no-such-flag", data_dir=tmp_path).start()
    with pytest.raises(PieceworkError, match="missing.tar"):
        Server(data_dir=tmp_path, images=["missing.tar"]).start()
    assert not list(tmp_path.glob("run-*"))


def test_a_forked_child_does_not_stop_the_server(tmp_path):
    with Server(data_dir=tmp_path) as server:
        if (child := os.fork()) == 0:
            try:
                server.stop()
            finally:
                os._exit(0)
        os.waitpid(child, 0)
        server.run("get", "nodes")


def test_module_runs_the_installed_binary_without_path(tmp_path):
    site = tmp_path / "lib"
    shutil.copytree(Path(piecework.__file__).parent, site / "piecework")
    (site / "piecework-0.dist-info").mkdir()
    (site / "piecework-0.dist-info/RECORD").write_text("../bin/piecework,,\n")
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/piecework").symlink_to(piecework.find_binary())
    command = [sys.executable, "-m", "piecework", "--version"]
    output = subprocess.check_output(command, env={"PATH": ""}, cwd=site, text=True)
    assert output.startswith("piecework ")


def test_an_invalid_override_is_an_error(monkeypatch):
    monkeypatch.setenv("PIECEWORK_BINARY", "/missing")
    with pytest.raises(FileNotFoundError, match="PIECEWORK_BINARY=/missing"):
        piecework.find_binary()
