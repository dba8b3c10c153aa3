"""The Hydra launcher behind `hydra/launcher=piecework`, which runs a batch of runs as one Job.

Hydra imports this module in every application, so submitit is imported only when it is used.
"""

# Hydra executes a plugin before adding it to sys.modules, which breaks dataclasses in a module
# with `from __future__ import annotations`.
import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Optional

from hydra.core.config_store import ConfigStore
from hydra.core.singleton import Singleton
from hydra.core.utils import JobReturn, JobStatus, filter_overrides, run_job, setup_globals
from hydra.plugins.launcher import Launcher
from hydra.types import HydraContext, TaskFunction
from omegaconf import DictConfig, open_dict

log = logging.getLogger(__name__)


@dataclass
class PieceworkLauncherConf:
    """The keys of `hydra.launcher`. All but `parallelism` are as in Hydra's submitit launcher."""

    _target_: str = "hydra_plugins.piecework_launcher.PieceworkLauncher"
    submitit_folder: str = "${hydra.sweep.dir}/.submitit/%j"
    name: str = "${hydra.job.name}"
    timeout_min: Optional[float] = None
    cpus_per_task: Optional[float] = None
    gpus_per_node: Optional[int] = None
    mem_gb: Optional[float] = None
    nodes: int = 1
    tasks_per_node: int = 1
    stderr_to_stdout: bool = False
    parallelism: Optional[int] = None


ConfigStore.instance().store(
    group="hydra/launcher", name="piecework", node=PieceworkLauncherConf, provider="piecework"
)


class PieceworkLauncher(Launcher):
    """Waits for every run of a batch, and reports each failure as that run's result."""

    def __init__(self, submitit_folder: str, **parameters: Any) -> None:
        self.folder = submitit_folder
        self.parameters = {f"piecework_{name}": value for name, value in parameters.items()}

    def setup(
        self, *, hydra_context: HydraContext, task_function: TaskFunction, config: DictConfig
    ) -> None:
        self.hydra_context = hydra_context
        self.task_function = task_function
        self.config = config

    def launch(
        self, job_overrides: Sequence[Sequence[str]], initial_job_idx: int
    ) -> Sequence[JobReturn]:
        try:
            import submitit
        except ImportError as error:
            raise ImportError("this launcher needs submitit: install piecework[hydra]") from error
        from piecework._submitit import run_command, split_job_id

        executor = submitit.AutoExecutor(self.folder, cluster="piecework")
        executor.update_parameters(**self.parameters)
        Path(self.config.hydra.sweep.dir).mkdir(parents=True, exist_ok=True)
        runs = [(initial_job_idx + offset, list(run)) for offset, run in enumerate(job_overrides)]
        jobs = executor.map_array(self._run, runs, [Singleton.get_state()] * len(runs))
        if not jobs:
            return []
        name, _ = split_job_id(jobs[0].job_id)
        try:
            log.info("Submitted Job %s, with output in %s", name, self.config.hydra.sweep.dir)
            for number, overrides in runs:
                log.info("\t#%d : %s", number, " ".join(filter_overrides(overrides)))
            return [self._collect(job, *run) for job, run in zip(jobs, runs)]
        except KeyboardInterrupt:
            result = run_command("cancel", name)
            log.warning("%s", (result.stdout + result.stderr).strip())
            raise

    def _collect(self, job: Any, number: int, overrides: list[str]) -> JobReturn:
        error = job.exception()
        if error is None:
            return job.result()
        # A sweeper reports only the first failure.
        log.error("Run #%d did not succeed; its logs are in %s", number, job.paths.folder)
        return JobReturn(overrides=overrides, status=JobStatus.FAILED, _return_value=error)

    def _run(self, run: tuple[int, list[str]], singleton_state: Any) -> JobReturn:
        """Execute one run, inside its item."""
        import submitit

        number, overrides = run
        Singleton.set_state(singleton_state)
        setup_globals()
        config = self.hydra_context.config_loader.load_sweep_config(self.config, overrides)
        with open_dict(config):
            config.hydra.job.id = submitit.JobEnvironment().job_id
            config.hydra.job.num = number
        result = run_job(
            hydra_context=self.hydra_context,
            task_function=self._call_task,
            config=config,
            job_dir_key="hydra.sweep.dir",
            job_subdir_key="hydra.sweep.subdir",
        )
        # This raises the run's exception, so that the item fails and submitit keeps the traceback.
        _ = result.return_value
        return result

    def _call_task(self, config: DictConfig) -> Any:
        try:
            return self.task_function(config)
        except SystemExit as error:
            # Even after exit code 0, the sweeper has no value for this run.
            raise RuntimeError(f"the run called sys.exit({error.code!r})") from error
